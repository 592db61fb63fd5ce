"""Gives readable names to the files that a merge of offline changes has hidden from gocryptfs.

The mount adds a device and a date to the encrypted name of a conflict copy, so that name cannot be decrypted any more.
And a long name is stored in a second file, which is missing if one device has deleted a file that another has changed.
"""

import os
import re
import secrets
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple, Protocol

LONG: Final = "gocryptfs.longname."  # and a hash; the file with the name itself also ends in NAME_FILE
NAME_FILE: Final = ".name"
NAME_BYTES_MAX: Final = 255
_COPY: Final = re.compile(
    r"(?P<stem>[\w.-]+)(?P<label> \(.*\d{4}-\d\d-\d\d\)(?: \d+)?)(?P<ending>\.[\w-]+)?", re.A
)
_ENCRYPTED: Final = re.compile(r"(gocryptfs\.longname\.)?[\w-]{22,}", re.A)


class Names(Protocol):
    """Translates relative paths. The result is empty if that is impossible."""

    def encrypt(self, path: str) -> str: ...
    def decrypt(self, path: str) -> str: ...


class Copy(NamedTuple):
    """A conflict copy of the encrypted name ``original``. ``label`` is like `` (ann-laptop, 2026-12-01)``."""

    original: str
    label: str


def copy_in(name: str) -> Copy | None:
    """None also for files that were not written by gocryptfs. Pure."""
    if (found := _COPY.fullmatch(name)) is None:
        return None
    original = found["stem"] + (found["ending"] or "")
    return Copy(original, found["label"]) if _ENCRYPTED.fullmatch(original.removesuffix(NAME_FILE)) else None


def labelled(name: str, label: str) -> str:
    """``notes (ann-laptop, 2026-12-01).txt`` for ``notes.txt``, shortened if necessary. Pure."""
    stem, ending = os.path.splitext(name)
    if len(os.fsencode(ending)) > NAME_BYTES_MAX // 4:
        stem, ending = name, ""
    while stem and len(os.fsencode(stem + label + ending)) > NAME_BYTES_MAX:
        stem = stem[:-1]
    return stem + label + ending


class HiddenFiles:
    """``encrypted`` is open for writing at ``folder``."""

    def __init__(self, encrypted: Path, folder: Path, names: Names) -> None:
        self._encrypted, self._folder, self._names = encrypted, folder, names

    def reveal_all(self) -> None:
        """What fails now, for example offline, is found again at the next opening."""
        for place, folders, files in os.walk(self._encrypted):
            for names in (files, folders):  # the walk goes on with the new names of the folders
                for index, name in enumerate(names):
                    with suppress(OSError):
                        names[index] = self._reveal(Path(place, name)) or name

    def _reveal(self, path: Path) -> str:
        """Returns the new encrypted name, if there is one."""
        copy = copy_in(path.name)
        if copy is None:
            is_long = path.name.startswith(LONG) and _ENCRYPTED.fullmatch(path.name)
            return (
                self._rename(path, "")
                if is_long and _is_missing(path.with_name(path.name + NAME_FILE))
                else ""
            )
        if copy.original.endswith(NAME_FILE):  # equal names are encrypted alike, so it has nothing of its own
            if _is_missing(first := path.with_name(copy.original)) or path.read_bytes() == first.read_bytes():
                path.unlink()
            return ""
        if copy.original.startswith(LONG):
            with suppress(
                FileNotFoundError
            ):  # another error, as offline, may pass: then the name is not lost
                path.with_name(copy.original + NAME_FILE).read_bytes()
        original = self._names.decrypt(str(path.with_name(copy.original).relative_to(self._encrypted)))
        return self._rename(path, original and labelled(os.path.basename(original), copy.label))

    def _rename(self, path: Path, wanted: str) -> str:
        """First to a short name, because only gocryptfs itself can store a long one."""
        short = f"recovered {secrets.token_hex(4)}"
        if not (encrypted := self._names.encrypt(short)):  # a name is encrypted alike in all folders
            return ""
        path.rename(path := path.with_name(encrypted))
        plain = self._names.decrypt(str(path.relative_to(self._encrypted)))
        if not (wanted and plain):
            return encrypted
        target = Path(plain).with_name(wanted)
        if not _is_missing(self._folder / target):
            target = target.with_name(labelled(wanted, f" {secrets.token_hex(2)}"))
        with suppress(OSError):  # JSON cannot name a folder that is not in UTF-8
            (self._folder / plain).rename(self._folder / target)
            return os.path.basename(self._names.encrypt(str(target)))
        return encrypted


def _is_missing(path: Path) -> bool:
    """Raises OSError if that is not known, as on an offline device."""
    try:
        path.lstat()
    except FileNotFoundError:
        return True
    return False
