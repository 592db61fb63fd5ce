"""Decides how the page shows a file, and reads the beginning of a text."""

import codecs
import re
from typing import Final, NamedTuple
from urllib.parse import urljoin, urlsplit

import charset_normalizer
import trio
from markdown_it import MarkdownIt

from cloudverge_client.api.files import Files
from cloudverge_protocol.inodes import Inode
from cloudverge_protocol.typed import encoding_of
from cloudverge_web.download import is_shown, type_of
from cloudverge_web.thumbnails import has_thumbnail

TEXT_BYTES: Final = 256 * 1024
GUESSED_BYTES: Final = 16 * 1024
MARKDOWN_CHARS: Final = 64 * 1024  # longer files are shown as text
CELLS_MAX: Final = 20_000
LEGACY: Final = [
    "cp1251",
    "cp1253",
    "cp1255",
    "cp1256",
    "koi8_r",
    "cp932",
    "euc_jp",
    "gb18030",
    "big5",
    "cp949",
]
_CONTROL: Final = re.compile("[\0-\x06\x0e-\x19\x1c-\x1f]")


class Preview(NamedTuple):
    """``kind``: image, converted, video, audio, pdf, markdown, text, or empty. ``is_cut``: only the beginning."""

    kind: str = ""
    text: str = ""
    is_cut: bool = False


async def preview_of(files: Files, inode: Inode, name: bytes, raw: str) -> Preview:
    """How to show a file. ``raw``: the address of its contents."""
    kind = type_of(name)
    if not inode.is_file or not inode.size:
        return Preview()
    if is_shown(kind) and kind != "text/plain":
        return Preview("pdf" if kind == "application/pdf" else kind.partition("/")[0])
    if has_thumbnail(name, inode):
        return Preview("converted")
    async with files.opened(inode) as fh:
        data = await files.fs.read(fh, 0, TEXT_BYTES)
    text, is_cut = await trio.to_thread.run_sync(text_in, data), inode.size > len(data)
    if text is None:
        return Preview()
    if name.lower().endswith((b".md", b".markdown")) and len(text) <= MARKDOWN_CHARS:
        return Preview("markdown", await trio.to_thread.run_sync(_markdown, text, raw), is_cut)
    return Preview("text", text, is_cut)


def text_in(data: bytes) -> str | None:
    """The text at the beginning of a file; None if it is no text. Pure."""
    try:
        text = codecs.getincrementaldecoder(encoding_of(data))().decode(data, final=len(data) < TEXT_BYTES)
    except UnicodeError:
        text = data.decode(_legacy_encoding(data), errors="replace")
    return None if "\0" in text or len(_CONTROL.findall(text)) > len(text) // 100 else text


def _legacy_encoding(data: bytes) -> str:
    readable = data.decode(errors="ignore")
    runs = re.findall(rb"[\x80-\xff]+", data)
    high = sum(map(len, runs))
    if len(data) - len(readable.encode()) < high // 10:  # with a few damaged bytes
        return "utf-8"
    # Languages of western Europe have few accents in a row. Statistics often misjudge short texts in them.
    if 5 * sum(len(run) for run in runs if len(run) > 3) < high:
        return "cp1252"
    best = charset_normalizer.from_bytes(
        data[:GUESSED_BYTES].rpartition(b"\n")[0] or data, cp_isolation=LEGACY
    ).best()
    return best.encoding if best else "cp1252"


def _markdown(text: str, raw: str) -> str:
    """The text in HTML. Tables grow with the square of their text, so those that are too large stay text."""
    parser, lines = MarkdownIt("commonmark", {"html": False}), text.split("\n")
    if len(lines) * max(line.count("|") for line in lines) <= CELLS_MAX:
        parser.enable("table")
    tokens = parser.parse(text)
    for token in (child for each in tokens for child in each.children or () if child.type == "image"):
        source = str(token.attrGet("src"))
        if ":" not in source and not source.startswith("/"):
            token.attrSet("src", urlsplit(urljoin(raw, source)).path)
    return str(parser.renderer.render(tokens, parser.options, {}))
