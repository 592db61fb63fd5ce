"""Decides how the page shows a file, and reads the beginning of a text."""

import codecs
import struct
from typing import Final, NamedTuple

from cloudverge_client.api.files import Files
from cloudverge_protocol.inodes import Inode
from cloudverge_protocol.typed import encoding_of
from cloudverge_web.download import is_shown, type_of
from cloudverge_web.thumbnails import has_thumbnail
from cloudverge_web.workers import Worker

TEXT_BYTES: Final = 256 * 1024
MARKDOWN_CHARS: Final = 64 * 1024  # longer files are shown as text
WITHIN_S: Final = 20.0
_CONTROL: Final = bytes((*range(7), *range(0x0E, 0x1A), *range(0x1C, 0x20)))


class Preview(NamedTuple):
    """``kind``: image, converted, video, audio, pdf, markdown, text, or empty. ``is_cut``: only the beginning."""

    kind: str = ""
    text: str = ""
    is_cut: bool = False


async def preview_of(texts: Worker, files: Files, inode: Inode, name: bytes, raw: str) -> Preview:
    """How to show a file. ``texts`` runs ``textviewer``. ``raw``: the address of its contents."""
    kind = type_of(name)
    if not inode.is_file or not inode.size:
        return Preview()
    if is_shown(kind) and kind != "text/plain":
        return Preview("pdf" if kind == "application/pdf" else kind.partition("/")[0])
    if has_thumbnail(name, inode):
        return Preview("converted")
    async with files.opened(inode) as fh:
        data = await files.fs.read(fh, 0, TEXT_BYTES)

    async def ask(address: str, content: bytes) -> str:
        request = struct.pack("<LL", len(address), len(content)), address.encode("ascii"), content
        return (await texts.ask(files.payer, WITHIN_S, *request) or b"").decode()

    if (text := _unicode_in(data)) is None and b"\0" not in data:
        text = data.decode(await ask("", data) or "cp1252", errors="replace")
    if text is None or not _is_text(text):
        return Preview()
    is_markdown = name.lower().endswith((b".md", b".markdown")) and len(text) <= MARKDOWN_CHARS
    html = await ask(raw, text.encode()) if is_markdown else ""
    return Preview("markdown" if html else "text", html or text, inode.size > len(data))


def _unicode_in(data: bytes) -> str | None:
    try:
        return codecs.getincrementaldecoder(encoding_of(data))().decode(data, final=len(data) < TEXT_BYTES)
    except UnicodeError:
        return None


def _is_text(text: str) -> bool:
    data = text.encode()
    return "\0" not in text and len(data) - len(data.translate(None, _CONTROL)) <= len(text) // 100
