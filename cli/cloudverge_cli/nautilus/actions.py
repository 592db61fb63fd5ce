"""What the menu offers, and the commands behind each entry. No I/O.

An action is a generator: it yields the arguments of a command and receives its ``Result``. It raises ``Failed``.
"""

import json
import os
from collections.abc import Generator, Iterator, Sequence
from typing import Any, Final, NamedTuple, TypeAlias, TypeVar

KEEP, FREE, LINK, VERSIONS = "Keep on this device", "Free up space", "Copy link", "Versions"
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
    """The text is for the user."""


Steps: TypeAlias = Generator[list[str], Result, T]


def offered(items: Sequence[Item]) -> list[str]:
    """The entries of the menu for a selection."""
    if not items or not all(item.state for item in items):
        return []
    entries = [] if all(item.state in PINNED for item in items) else [KEEP]
    if any(item.is_folder or item.state != "online" for item in items):
        entries.append(FREE)
    if len(items) == 1 and not items[0].is_folder:
        entries += [LINK, VERSIONS]
    return entries


def readable(text: str) -> str:
    """One line that GTK accepts: a name can contain control characters, and bytes that are not UTF-8."""
    return "".join(each if each.isprintable() else "\N{REPLACEMENT CHARACTER}" for each in text)


def _checked(command: list[str]) -> Steps[bytes]:
    result = yield command
    if not result.is_ok:
        text = os.fsdecode(result.errors).strip()
        _, found, message = f"\n{text}".partition("\ncv: ")  # lines of progress can come before it
        told = message[:ERROR_CHARS] if found else text[-ERROR_CHARS:]
        raise Failed(readable(told.replace("\n", " ")) or "the command ended without a message: try again")
    return result.output


def _batches(paths: Sequence[str]) -> Iterator[Sequence[str]]:
    return (paths[start : start + PATHS_PER_COMMAND] for start in range(0, len(paths), PATHS_PER_COMMAND))


class Actions:
    """``cv`` is the path of that program."""

    def __init__(self, cv: str) -> None:
        self._cv = cv

    def keep(self, items: Sequence[Item]) -> Steps[None]:
        """Pin. The marks show the download."""
        for paths in _batches([item.path for item in items]):
            yield from _checked([self._cv, "pin", "--no-wait", "--", *paths])

    def free(self, items: Sequence[Item]) -> Steps[None]:
        """Remove the pins at and below the items, and then their cached bytes."""
        for paths in _batches([item.path for item in items if item.state in PINNED]):
            yield from _checked([self._cv, "unpin", "--", *paths])
        for item in items:
            # These may have pins or not. If a pin is still in the way, evict says so.
            if item.state == "unsent" or (item.is_folder and item.state not in PINNED):
                yield [self._cv, "unpin", "--", item.path]
        for paths in _batches([item.path for item in items]):
            yield from _checked([self._cv, "evict", "--", *paths])

    def real_folder(self, path: str) -> Steps[Item]:
        """An open folder. It may be a symlink, such as a share, and ``cv`` would act on the link itself."""
        output = yield from _checked(["realpath", "--zero", "--", path])
        return Item(os.fsdecode(output.removesuffix(b"\0")), "online", is_folder=True)

    def link(self, path: str) -> Steps[dict[str, Any]]:
        """Make a public link, with ``id`` and ``url``."""
        return dict(json.loads((yield from _checked([self._cv, "link", "--json", "--", path]))))

    def versions(self, path: str) -> Steps[list[dict[str, Any]]]:
        """The rows of ``cv history``, the newest first."""
        rows = json.loads((yield from _checked([self._cv, "history", "--json", "--", path])))
        return sorted(rows, key=lambda row: row["at"], reverse=True)

    def restore(self, path: str, version: str) -> Steps[None]:
        """Bring back the ``version`` of such a row."""
        yield from _checked([self._cv, "restore", f"--at={version}", "--", path])
