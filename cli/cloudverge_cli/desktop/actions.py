"""What the menus of the file managers offer, and the commands behind each entry. No I/O.

An action is a generator: it yields the arguments of a command and receives its ``Result``. It raises ``Failed``.
"""

import json
import os
import re
from collections.abc import Generator, Iterator, Sequence
from typing import Any, Final, NamedTuple, TypeAlias, TypeVar

from .texts import N_, _, readable


class Entry(NamedTuple):
    """An entry of the menus. ``cloudverge-desktop NAME PATH...`` runs it. ``is_for_one``: it takes only one path."""

    name: str
    label: str
    icon: str
    is_for_one: bool


SHARE: Final = Entry("share", N_("Share…"), "emblem-shared", is_for_one=True)
LINK: Final = Entry("link", N_("Copy link"), "edit-copy", is_for_one=True)
VERSIONS: Final = Entry("versions", N_("Versions"), "document-open-recent", is_for_one=True)
KEEP: Final = Entry("keep", N_("Keep on this device"), "emblem-cloudverge-pinned", is_for_one=False)
FREE: Final = Entry("free", N_("Free up space"), "emblem-cloudverge-online", is_for_one=False)
ENTRIES: Final = (SHARE, LINK, VERSIONS, KEEP, FREE)
PINNED: Final = ("pinned", "fetching")
PATHS_PER_COMMAND: Final = 200  # the kernel limits the size of a command line
ERROR_CHARS: Final = 1000

T = TypeVar("T")


class Result(NamedTuple):
    """How a command has ended."""

    is_ok: bool
    output: bytes = b""
    errors: bytes = b""


class Item(NamedTuple):
    """A selected file or folder. ``state`` is empty outside mounts."""

    path: str
    state: str
    is_folder: bool = False


class Failed(Exception):
    """An action has failed. The message is shown to the user."""


Steps: TypeAlias = Generator[list[str], Result, T]


def offered(items: Sequence[Item]) -> list[Entry]:
    """The entries that fit a selection. Only Nautilus asks: the other file managers always show all."""
    if not items or not all(item.state for item in items):
        return []
    entries = [each for each in ENTRIES if each.is_for_one and len(items) == 1]
    if not all(item.state in PINNED for item in items):
        entries.append(KEEP)
    if any(item.is_folder or item.state != "online" for item in items):
        entries.append(FREE)
    return entries


def message_in(errors: bytes) -> str:
    """Why a command has failed, as one line."""
    text = os.fsdecode(errors).strip()
    # The message can follow lines of progress.
    found = re.search("^cv(?:u?mount)?: (.*)", text, re.MULTILINE | re.DOTALL)
    told = found[1][:ERROR_CHARS] if found else text[-ERROR_CHARS:]
    return readable(told.replace("\n", " ")) or _("the command ended without a message: try again")


def checked(command: list[str]) -> Steps[bytes]:
    """The output of a command that must succeed."""
    result = yield command
    if not result.is_ok:
        raise Failed(message_in(result.errors))
    return result.output


def web_address(text: str) -> str:
    """Return ``text`` if it is an HTTP or HTTPS address; else raise Failed.

    The address comes from a server, which must not be able to make the desktop open a file or a program.
    """
    if not re.fullmatch(r"https?://[^\s]+", text := text.strip()):
        raise Failed(_("%(text)s is not the address of a web page", text=readable(text)))
    return text


def _batches(paths: Sequence[str]) -> Iterator[Sequence[str]]:
    return (paths[start : start + PATHS_PER_COMMAND] for start in range(0, len(paths), PATHS_PER_COMMAND))


class Actions:
    """The actions behind the menu entries. ``cv`` is the path of the program that they run."""

    def __init__(self, cv: str) -> None:
        self._cv = cv

    def keep(self, items: Sequence[Item]) -> Steps[None]:
        """Pin the items without waiting. Their emblems show the progress of the download."""
        for paths in _batches([item.path for item in items]):
            yield from checked([self._cv, "pin", "--no-wait", "--", *paths])

    def free(self, items: Sequence[Item]) -> Steps[None]:
        """Remove the pins at and below the items, and then their cached bytes."""
        for paths in _batches([item.path for item in items if item.state in PINNED]):
            yield from checked([self._cv, "unpin", "--", *paths])
        for item in items:
            # The state of such an item does not tell whether it has a pin, so a failure of unpin is ignored. If a pin
            # remains, evict reports it.
            if item.state == "unsent" or (item.is_folder and item.state not in PINNED):
                yield [self._cv, "unpin", "--", item.path]
        for paths in _batches([item.path for item in items]):
            yield from checked([self._cv, "evict", "--", *paths])

    def real_folder(self, path: str) -> Steps[Item]:
        """Resolve the path of the open folder.

        It may be a symlink, such as a share, and ``cv`` would act on the link itself.
        """
        output = yield from checked(["realpath", "--zero", "--", path])
        return Item(os.fsdecode(output.removesuffix(b"\0")), "online", is_folder=True)

    def share(self, path: str) -> Steps[str]:
        """An address that signs the browser in, and opens the dialog for sharing."""
        return web_address(
            os.fsdecode((yield from checked([self._cv, "web", "--share", "--print", "--", path])))
        )

    def link(self, path: str) -> Steps[str]:
        """The address of the item's page, which gives nobody access."""
        return web_address(os.fsdecode((yield from checked([self._cv, "web", "--link", "--", path]))))

    def versions(self, path: str) -> Steps[list[dict[str, Any]]]:
        """The rows of ``cv history``, the newest first."""
        rows = json.loads((yield from checked([self._cv, "history", "--json", "--", path])))
        return sorted(rows, key=lambda row: row["at"], reverse=True)

    def restore(self, path: str, version: str) -> Steps[None]:
        """Restore a file to the ``version`` of a row from ``versions``."""
        yield from checked([self._cv, "restore", f"--at={version}", "--", path])
