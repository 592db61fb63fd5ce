"""Finds a file whose name an app has sent in another Unicode form.

For example, "ü" is one character on most systems, but "u" and a combining mark on macOS. If the folder lacks the name
as it was sent, but has exactly one canonically equivalent name, that name is used.
"""

import os
import unicodedata
from collections.abc import Iterable

from cloudverge_client.api.files import Files
from cloudverge_client.api.largefolders import LARGE
from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.inodes import Inode


def _forms(name: bytes) -> tuple[bytes, bytes]:
    """The composed and the decomposed form. Bytes that are not UTF-8 stay as they are."""
    text = os.fsdecode(name)
    return os.fsencode(unicodedata.normalize("NFC", text)), os.fsencode(unicodedata.normalize("NFD", text))


def has_other_forms(name: bytes) -> bool:
    """Whether composing or decomposing changes this name. Pure."""
    return not name.isascii() and _forms(name) != (name, name)


async def stored_name(files: Files, folder: Inode, name: bytes, further: Iterable[bytes] = ()) -> bytes:
    """Return the name in ``folder`` that ``name`` stands for, or else ``name`` itself.

    The names in ``further`` are treated as if they were in the folder, too.
    """
    if not has_other_forms(name) or name in (names := set(further)) or await _exists(files, folder, name):
        return name
    forms = _forms(name)
    if folder.entries <= LARGE:
        names.update(each for each, _ in await files.children(folder))
    else:  # only try both normal forms: a listing for each new file would make a large upload quadratic
        names.update([each for each in forms if await _exists(files, folder, each)])
    fitting = [each for each in names if _forms(each) == forms]
    return fitting[0] if len(fitting) == 1 else name


async def _exists(files: Files, folder: Inode, name: bytes) -> bool:
    try:
        await files.fs.lookup(folder.ino, name)
    except Refused as error:
        if error.code not in (Code.NOT_FOUND, Code.NAME_TOO_LONG):
            raise
        return False
    return True
