"""A text as a browser edits it, and as its file stores it. No I/O.

A text field knows no encoding and only one line end. So a file is editable only if its text gives its bytes again.
"""

import re
from typing import Final, NamedTuple

from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.inodes import Inode
from cloudverge_protocol.translation import _
from cloudverge_web.extractor.plaintext import BOM, ENCODINGS, is_damaged_utf8, text_in
from cloudverge_wire.mediatypes import type_of

TEXT_BYTES: Final = 256 * 1024
LINE_ENDS: Final = {"LF": "\n", "CRLF": "\r\n", "CR": "\r"}
# The encodings that have a byte order mark. The mark of the first one begins with that of the third.
_MARKED: Final = ("utf-32-le", "utf-32-be", "utf-16-le", "utf-16-be", "utf-8")
_CONTROL: Final = bytes((*range(7), *range(0x0E, 0x1A), *range(0x1C, 0x20)))
_ENDINGS: Final = re.compile(rb"\.(md|markdown|json|ya?ml|toml|ini|conf|cfg|log|xml|sh|sql)$", re.IGNORECASE)


class Format(NamedTuple):
    """How a file stores its text. The defaults are those of a new file."""

    encoding: str = "utf-8"
    line_end: str = "LF"
    has_bom: bool = False

    @property
    def key(self) -> str:
        """Its name in a form."""
        return f"{self.encoding} {self.line_end} {self.has_bom:d}"

    @property
    def words(self) -> str:
        """Its name for people."""
        names = {"encoding": ENCODINGS[self.encoding], "kind": self.line_end}
        if self.has_bom:
            return _("%(encoding)s with BOM, %(kind)s line ends", **names)
        return _("%(encoding)s, %(kind)s line ends", **names)

    def encode(self, text: str) -> bytes:
        """The bytes of a text with any line ends. Raises UnicodeEncodeError."""
        return (BOM * self.has_bom + with_lf(text).replace("\n", LINE_ENDS[self.line_end])).encode(
            self.encoding
        )


def format_of(key: str) -> Format | None:
    """The reverse of ``Format.key``."""
    match key.split(" ", 2):
        case [encoding, line_end, mark] if encoding in ENCODINGS and line_end in LINE_ENDS:
            return Format(encoding, line_end, mark == "1")
    return None


def with_lf(text: str) -> str:
    """The text with the line ends of a text field."""
    return text.replace("\r\n", "\n").replace("\r", "\n")


def may_be_editable(name: bytes, inode: Inode) -> bool:
    """A guess for lists, which do not read their files."""
    is_named_so = type_of(name).startswith("text/") or bool(_ENDINGS.search(name))
    return inode.is_file and inode.size <= TEXT_BYTES and is_named_so


def is_text(text: str) -> bool:
    """Whether it has hardly any control characters."""
    data = text.encode()
    return "\0" not in text and len(data) - len(data.translate(None, _CONTROL)) <= len(text) // 100


def editable(data: bytes, encoding: str) -> tuple[str, Format]:
    """The text and format of a whole file. Raises Refused if a save would change more than the user has."""
    if not encoding or not is_text(text := text_in(data, encoding)):
        raise Refused(
            Code.INVALID,
            "this file cannot be edited here, because it is not plain text. Download it to edit it",
        )
    line_end = "CRLF" if "\r\n" in text else "CR" if "\r" in text else "LF"
    if with_lf(text).replace("\n", LINE_ENDS[line_end]) != text:
        raise Refused(
            Code.INVALID,
            "this file cannot be edited here, because it has several kinds of line ends, "
            "which a browser would change. Download it to edit it",
        )
    marked = next((each for each in _MARKED if data.startswith(BOM.encode(each))), "")
    found = Format(marked or encoding, line_end, has_bom=bool(marked))
    # Damaged UTF-8 can fit another encoding, but a save would then mix the two. So even a doubt is refused.
    is_doubtful = not found.encoding.startswith("utf") and is_damaged_utf8(data, times=1)
    if is_doubtful or (BOM * found.has_bom + text).encode(found.encoding, "ignore") != data:
        raise Refused(
            Code.INVALID,
            "this file cannot be edited here, because some of its bytes do not fit its encoding, "
            "and a save would change them. Download it to edit it",
        )
    return with_lf(text), found
