"""Gives readable names to the files that a merge of offline changes has hidden from gocryptfs.

gocryptfs does not list a file whose name it cannot decrypt. A merge can make such names in two ways:

- The mount adds a device and a date to the encrypted name of a conflict copy.
- gocryptfs stores a long name in a second file. That file is missing if one device has deleted a file that another has
  changed.

For example, Ann's offline laptop and her desktop both change notes.txt, whose encrypted name is ``Xy3``. The mount
makes the copy ``Xy3 (ann-laptop, 2026-12-01)``. When the vault is next opened for writing, the copy is renamed so that
it appears as ``notes (ann-laptop, 2026-12-01).txt``. A file whose name is lost appears as ``recovered`` with a random
suffix.
"""

import os
import re
import secrets
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple, Protocol

# A file with a long name is stored under LONG and a hash. The name itself is in a second file, with NAME_FILE appended.
LONG: Final = "gocryptfs.longname."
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
    """Parse the name of a conflict copy; None for other names, and if the original name is not encrypted. Pure."""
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
    """Renames the hidden files below ``encrypted``, which gocryptfs must show writable at ``folder``."""

    def __init__(self, encrypted: Path, folder: Path, names: Names) -> None:
        self._encrypted, self._folder, self._names = encrypted, folder, names

    def reveal_all(self) -> None:
        """Rename all hidden files.

        A file that fails now, for example offline, is found again when the vault is next opened.
        """
        for place, folders, files in os.walk(self._encrypted):
            for names in (files, folders):  # the walk goes on with the new names of the folders
                for index, name in enumerate(names):
                    with suppress(OSError):
                        names[index] = self._reveal(Path(place, name)) or name

    def _reveal(self, path: Path) -> str:
        """Rename one file or folder if it is hidden; returns its new encrypted name, or ""."""
        copy = copy_in(path.name)
        if copy is None:
            is_long = path.name.startswith(LONG) and _ENCRYPTED.fullmatch(path.name)
            return (
                self._rename(path, "")
                if is_long and _is_missing(path.with_name(path.name + NAME_FILE))
                else ""
            )
        # This is a conflict copy of the file that stores a long name. Equal names are encrypted alike, so it normally
        # equals the original, and can be deleted.
        if copy.original.endswith(NAME_FILE):
            if _is_missing(first := path.with_name(copy.original)) or path.read_bytes() == first.read_bytes():
                path.unlink()
            return ""
        if copy.original.startswith(LONG):
            # Test whether the file with the long name can be read. A temporary error, as when offline, must stop us
            # here. Otherwise the copy would lose its name for good.
            with suppress(FileNotFoundError):
                path.with_name(copy.original + NAME_FILE).read_bytes()
        original = self._names.decrypt(str(path.with_name(copy.original).relative_to(self._encrypted)))
        return self._rename(path, original and labelled(os.path.basename(original), copy.label))

    def _rename(self, path: Path, wanted: str) -> str:
        """Rename a hidden file so that it appears as ``wanted`` ("": any name); returns its encrypted name, or "".

        It first gets a short name, and is then renamed through gocryptfs, because only gocryptfs can store a long name.
        """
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
        # This fails below a folder whose name is not UTF-8, because the control socket of gocryptfs speaks JSON. The
        # file then keeps its short name.
        with suppress(OSError):
            (self._folder / plain).rename(self._folder / target)
            return os.path.basename(self._names.encrypt(str(target)))
        return encrypted


def _is_missing(path: Path) -> bool:
    """Whether the path does not exist. Raises OSError if that is not known, as on an offline device."""
    try:
        path.lstat()
    except FileNotFoundError:
        return True
    return False
