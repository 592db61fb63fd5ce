"""Remembers the states of the files that the file manager shows as emblems, and decides which to read next. No I/O.

A mount gives each file's state in an extended attribute, but sends no event when it changes. So the states of the shown
files are read again and again, a few at each tick.

Files outside mounts must not be read. So the state of a file's folder is read first: only folders in a mount have one.
For example, while Ann looks at her home folder, which has no state, the mountpoint ~/cloud in it is not accessed. When
she opens ~/cloud, that folder has a state, and its files are read.
"""

import os
from collections import OrderedDict
from collections.abc import Callable, Iterable
from functools import partial
from itertools import islice
from typing import Final, Protocol

STATES: Final = ("unsent", "fetching", "pinned", "cached", "partial", "online")
PASSING: Final = ("unsent", "fetching")
FILES_MAX: Final = 50_000  # further files get no emblem
READS_MAX: Final = 4  # simultaneous reads: GIO has few threads, and Nautilus needs them, too
# Each tick reads so many files whose state will soon change (PASSING), and as many of all shown files.
READS_PER_TICK: Final = 100
LOOKS_PER_TICK: Final = 2000


class View(Protocol):
    """The file manager."""

    def read(self, path: str, is_folder: bool, then: Callable[[str], None]) -> None:
        """Read a state in the background, and call ``then`` with it, or with "".

        Follow a symlink only for ``is_folder``.
        """

    def is_shown(self, path: str) -> bool:
        """Whether the file manager still has this file."""

    def redraw(self, path: str) -> None:
        """Make the file manager call ``Marks.seen`` again."""


class Marks:
    """The states of the shown files. Call ``tick`` regularly until ``is_idle``."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._states: OrderedDict[str, str] = OrderedDict()  # the next to refresh is first
        self._passing: OrderedDict[str, None] = OrderedDict()
        self._due: OrderedDict[str, None] = OrderedDict()
        self._redrawn: set[str] = set()
        self._reads = 0
        self._is_mount: dict[str, bool] = {}  # by folder, until the next tick
        self._waiting: dict[str, set[str]] = {}  # the files of each folder whose state is being read

    @property
    def is_idle(self) -> bool:
        """Whether there is nothing to refresh or to forget."""
        return not (self._states or self._is_mount or self._waiting)

    def state(self, path: str) -> str:
        """The last known state; "" outside mounts and for symlinks."""
        return self._states.get(path, "")

    def has_files_in(self, folder: str) -> bool:
        """Whether a file in this folder has a state."""
        return any(state and path.rpartition("/")[0] == folder for path, state in self._states.items())

    def seen(self, path: str) -> str:
        """Note that the file manager is drawing a new or changed file; returns its last known state."""
        folder = os.path.dirname(path)
        if path in self._redrawn:
            self._redrawn.discard(path)
        elif path in self._states or self._is_mount.get(folder):
            self.refresh([path])
        elif folder in self._waiting:
            if len(self._waiting[folder]) < FILES_MAX:
                self._waiting[folder].add(path)
        elif folder not in self._is_mount and len(self._waiting) < LOOKS_PER_TICK:
            self._waiting[folder] = {path}
            self._view.read(folder, True, partial(self._folder_read, folder))
        return self.state(path)

    def _folder_read(self, folder: str, state: str) -> None:
        self._is_mount[folder] = state in STATES
        paths = self._waiting.pop(folder)
        if state in STATES:
            self.refresh(paths)

    def refresh(self, paths: Iterable[str]) -> None:
        """Read the states of these files soon."""
        for path in paths:
            if path in self._states or len(self._states) < FILES_MAX:
                self._states.setdefault(path, "")
                self._due[path] = None
        while self._due and self._reads < READS_MAX:
            path, _ = self._due.popitem(last=False)
            self._reads += 1
            self._view.read(path, False, partial(self._file_read, path))

    def _file_read(self, path: str, state: str) -> None:
        self._reads -= 1
        state = state if state in STATES else ""
        if self._states.get(path, state) != state:
            self._states[path] = state
            self._passing.pop(path, None)
            if state in PASSING:
                self._passing[path] = None
            self._redrawn.add(path)
            self._view.redraw(path)
        self.refresh(())

    def tick(self) -> None:
        """Refresh some files, in turn, and forget those that are not shown. No event tells of a new state."""
        self._is_mount.clear()  # a folder can become a mountpoint
        passing = list(islice(self._passing, READS_PER_TICK))
        for path in passing:
            self._passing.move_to_end(path)
        shown = []
        for path in list(islice(self._states, LOOKS_PER_TICK)):
            if not self._view.is_shown(path):
                self._forget(path)
                continue
            self._states.move_to_end(path)
            shown.append(path)
            if len(shown) == READS_PER_TICK:
                break
        self.refresh(path for path in (*passing, *shown) if path in self._states)

    def _forget(self, path: str) -> None:
        del self._states[path]
        self._passing.pop(path, None)
        self._due.pop(path, None)
        self._redrawn.discard(path)
