"""The extension for Nautilus: it shows each file's state as an emblem (``marks``), and adds our menu (``actions``)."""

# ruff: noqa: ANN401  the objects of Nautilus and GIO have no annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

from gi.repository import Gio, GLib, Nautilus  # type: ignore[import-not-found]

from .actions import ENTRIES, Actions, Entry, Item, offered
from .marks import Marks
from .menu import Menu
from .processes import Runner
from .texts import _

ATTRIBUTE: Final = "xattr::cloudverge.state"  # GIO's name for user.cloudverge.state
TICK_S: Final = 2


class NautilusView:
    """Gives ``Marks`` access to Nautilus.

    It finds files by path and keeps no FileInfo object, because a reference would prevent Nautilus from freeing it.
    """

    def read(self, path: str, is_folder: bool, then: Callable[[str], None]) -> None:
        def ended(file: Any, outcome: Any) -> None:
            try:
                state = file.query_info_finish(outcome).get_attribute_string(ATTRIBUTE)
            except GLib.Error:
                state = None
            then(state or "")

        flags = Gio.FileQueryInfoFlags.NONE if is_folder else Gio.FileQueryInfoFlags.NOFOLLOW_SYMLINKS
        Gio.File.new_for_path(path).query_info_async(ATTRIBUTE, flags, GLib.PRIORITY_LOW, None, ended)

    def is_shown(self, path: str) -> bool:
        return Nautilus.FileInfo.lookup(Gio.File.new_for_path(path)) is not None

    def redraw(self, path: str) -> None:
        if (file := Nautilus.FileInfo.lookup(Gio.File.new_for_path(path))) is not None:
            file.invalidate_extension_info()


class Extension:
    """The methods of Nautilus's InfoProvider and MenuProvider.

    None accesses a file, since that could freeze the window.
    """

    def __init__(self, marks: Marks, menu: Menu) -> None:
        self._marks, self._menu = marks, menu
        self._is_ticking = False

    def update_file_info(self, file: Any) -> None:
        """Add the emblem for the file's last known state."""
        if state := self._see(_path_of(file)):
            file.add_emblem(f"cloudverge-{state}")

    def _see(self, path: str) -> str:
        if not path:
            return ""
        if not self._is_ticking:
            self._is_ticking = True
            GLib.timeout_add_seconds(TICK_S, self._tick)
        return self._marks.seen(path)

    def _tick(self) -> bool:
        self._marks.tick()
        self._is_ticking = not self._marks.is_idle
        return self._is_ticking

    def get_file_items(self, files: Sequence[Any]) -> list[Any]:
        """The menu of a selection."""
        items = [self._item(file) for file in files]
        return [_entry("file", each, partial(self._menu.do, each, items)) for each in offered(items)]

    def _item(self, file: Any) -> Item:
        """A selected file with its last known state.

        The state of a file that was just renamed may be unknown, and is then read in the background. Nautilus asks for
        the menu again when the file's emblem changes.
        """
        path = _path_of(file)
        return Item(path, self._marks.state(path) or self._see(path), file.is_directory())

    def get_background_items(self, folder: Any) -> list[Any]:
        """The menu of the open folder."""
        path = _path_of(folder)
        if not path or not self._marks.has_files_in(path):
            return []
        return [_entry("folder", each, partial(self._menu.do_in, each, path)) for each in ENTRIES]


def extension_for(cv: str) -> Extension:
    """Create the extension. ``cv``: the path of the program that its menu entries run."""
    marks = Marks(NautilusView())

    def refresh(items: Sequence[Item]) -> None:
        marks.refresh(item.path for item in items if marks.state(item.path))

    return Extension(marks, Menu(Actions(cv), Runner(), changed=refresh))


def _path_of(file: Any) -> str:
    """The local path of a file; empty for places such as the trash and other machines."""
    return file.get_location().get_path() or "" if file.get_uri_scheme() == "file" else ""


def _entry(menu: str, entry: Entry, act: Callable[[], None]) -> Any:
    made = Nautilus.MenuItem(name=f"CloudVerge::{menu}-{entry.name}", label=_(entry.label))
    made.connect("activate", lambda _item: act())
    return made
