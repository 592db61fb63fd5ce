"""Guesses the encoding of a text, turns Markdown into HTML, and reads spreadsheets. It is a program of ``workers``.

A request has two lengths of four bytes, an address, and the text. With the address of a Markdown file, the answer is
HTML, or empty if that would be too large. Without one, it is the result of ``encoding_of``. With the word "sheets"
as the address and a file's size as the text, it is the result of ``sheets_of`` in JSON, or empty.
"""

import io
import json
import resource
import signal
import struct
from typing import Final
from urllib.parse import urljoin, urlsplit

from markdown_it import MarkdownIt
from mdit_py_plugins.tasklists import tasklists_plugin

from cloudverge_web import workerpipe
from cloudverge_web.extractor.plaintext import encoding_of
from cloudverge_web.extractor.sheets import sheets_of

HEADER: Final = struct.Struct("<LL")
CPU_S: Final = 3.0  # for each request; then the signal ends the process
MEMORY_BYTES: Final = 512 * 1024 * 1024
HTML_BYTES_MAX: Final = 1024 * 1024
CELLS_MAX: Final = 20_000


def html_of(text: str, raw: str) -> bytes:
    """The text in HTML. Tables grow with the square of their text, so those that are too large stay text."""
    parser, lines = MarkdownIt("commonmark", {"html": False}), text.split("\n")
    parser.enable("strikethrough").use(tasklists_plugin, label=True)
    if len(lines) * max(line.count("|") for line in lines) <= CELLS_MAX:
        parser.enable("table")
    tokens = parser.parse(text)
    inline = [child for each in tokens for child in each.children or ()]
    # A link that is defined once can be used thousands of times.
    if sum(len(str(value)) for each in inline for value in each.attrs.values()) > HTML_BYTES_MAX:
        return b""
    for token in (each for each in inline if each.type == "image"):
        source = str(token.attrGet("src"))
        if ":" not in source and not source.startswith("/"):
            token.attrSet("src", urlsplit(urljoin(raw, source)).path)
    html = str(parser.renderer.render(tokens, parser.options, {})).encode(errors="replace")
    return html if len(html) <= HTML_BYTES_MAX else b""


def _sheets(size: int) -> bytes:
    try:
        found = sheets_of(io.BufferedReader(workerpipe.RemoteFile(size, workerpipe.RANGE_BYTES_MAX)))
    except Exception:  # a damaged file can cause anything
        return b""
    made = json.dumps(found, ensure_ascii=False).encode()
    return made if len(made) <= HTML_BYTES_MAX else b""


def main() -> None:
    """Answer until stdin ends."""
    resource.setrlimit(resource.RLIMIT_AS, (MEMORY_BYTES, MEMORY_BYTES))
    for lengths in workerpipe.requests(HEADER):
        raw, data = map(workerpipe.receive, lengths)
        signal.setitimer(signal.ITIMER_PROF, CPU_S)
        if raw == b"sheets":
            made = _sheets(int(data))
        else:
            made = html_of(data.decode(), raw.decode()) if raw else encoding_of(data).encode()
        workerpipe.answer(made)


if __name__ == "__main__":
    main()
