"""Turns the bytes of a text file into text, for previews, the search and the editor."""

import codecs
from typing import Final

lazy import chardet  # the web server needs only the rest of this module

BOM: Final = "\ufeff"
# Python's names, and those for people. Among all that chardet knows, short texts would often get a code page of DOS.
ENCODINGS: Final = {
    "utf-8": "UTF-8", "utf-16-le": "UTF-16", "utf-16-be": "UTF-16 BE", "utf-32-le": "UTF-32", "utf-32-be": "UTF-32 BE",
    "cp1250": "Windows-1250", "cp1251": "Windows-1251", "cp1252": "Windows-1252", "cp1253": "Windows-1253",
    "cp1254": "Windows-1254", "cp1255": "Windows-1255", "cp1256": "Windows-1256", "cp1257": "Windows-1257",
    "cp874": "Windows-874", "cp949": "Windows-949", "iso8859-2": "ISO 8859-2", "koi8-r": "KOI8-R",
    "cp932": "Shift JIS", "euc_jis_2004": "EUC-JP", "gb18030": "GB 18030", "big5hkscs": "Big5",
}  # fmt: skip
CLEARLY: Final = 8  # Chinese and Thai encodings reach lower ratios in ``is_damaged_utf8`` by chance
# The last three have a byte order mark.
_CANDIDATES: Final = (*ENCODINGS, "ascii", "utf-8-sig", "utf-16", "utf-32")


def encoding_of(data: bytes) -> str:
    """The likeliest encoding; empty if the bytes are no text. ASCII counts as UTF-8, so that it can get any letter."""
    # chardet judges by the first 16 KiB, so leave out lines of ASCII, except for the declaration of an XML file. Texts
    # with zeroes, as in UTF-16, stay whole.
    lines = (line for line in data.splitlines(keepends=True) if not line.isascii() or line[:5] == b"<?xml")
    telling = data if b"\0" in data else b"".join(lines)
    found = chardet.detect(
        telling or data,
        max_bytes=len(data) + 1,
        include_encodings=_CANDIDATES,
        compat_names=False,
        prefer_superset=False,
    )["encoding"]
    if found and not found.startswith("utf") and (found == "ascii" or is_damaged_utf8(data, CLEARLY)):
        return "utf-8"
    return found or ""


def is_damaged_utf8(data: bytes, times: int) -> bool:
    """Whether the bytes have more than so many valid letters beyond ASCII for each stray byte.

    chardet rules UTF-8 out for a single stray byte, which would spoil all other letters of a log or a table.
    """
    valid = data.decode(errors="ignore")
    letters = len(valid) - len(valid.encode("ascii", "ignore"))
    return letters > times * (len(data) - len(valid.encode()))


def text_in(data: bytes, encoding: str) -> str:
    """The text with marks for damaged bytes, and without a last letter that was cut."""
    return codecs.getincrementaldecoder(encoding)("replace").decode(data).removeprefix(BOM)
