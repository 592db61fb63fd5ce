"""What happens after a click on an entry of the menu, in each file manager."""

import os
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from .actions import FREE, KEEP, LINK, SHARE, Actions, Entry, Item, Steps
from .processes import Runner
from .texts import _
from .versions import VersionsWindow
from .widgets import GLib, copy, launch, name_of, open_folder, tell

PATIENCE_S: Final = 3


class Menu:
    """``changed`` gets the items whose state an entry has changed."""

    def __init__(self, actions: Actions, runner: Runner, changed: Callable[[Sequence[Item]], None]) -> None:
        self._actions, self._runner, self._changed = actions, runner, changed

    def do_in(self, entry: Entry, folder: str) -> None:
        """Run an entry for the folder that is open."""
        failed = partial(tell, _("%(name)s cannot be found", name=name_of(folder)))
        self._runner.run(self._actions.real_folder(folder), lambda item: self.do(entry, [item]), failed)

    def do(self, entry: Entry, items: Sequence[Item]) -> None:
        """Run an entry for a selection."""
        path = items[0].path
        name = name_of(path) if len(items) == 1 else _("%(count)s items", count=len(items))
        if entry == KEEP:
            failed = partial(tell, _("Cannot keep %(name)s on this device", name=name))
            self._runner.run(self._actions.keep(items), lambda _nothing: self._changed(items), failed)
        elif entry == FREE:
            failed = partial(tell, _("Cannot free the space of %(name)s", name=name))
            self._runner.run(self._actions.free(items), lambda _nothing: self._changed(items), failed)
        elif entry == SHARE:
            self._with_address(self._actions.share(path), launch, _("Cannot share %(name)s", name=name))
        elif entry == LINK:
            heading = _("Cannot make a link to %(name)s", name=name)
            self._with_address(self._actions.link(path), partial(_copy_link, name), heading)
        elif items[0].is_folder:
            open_folder(os.path.join(path, ".snapshots"))
        else:
            VersionsWindow(path, self._actions, self._runner).open()

    def _with_address(self, steps: Steps[str], use: Callable[[str], None], heading: str) -> None:
        """The page knows only uploaded files, so an address can take long. The click must not seem lost meanwhile."""
        ends: list[Callable[[], object]] = []

        def explain() -> bool:
            text = _("Your changes are uploaded first. You can close this message.")
            ends[:] = [tell(_("Waiting for the server…"), text).destroy]
            return False

        def ended(then: Callable[[str], object], text: str) -> None:
            ends.pop()()
            then(text)

        ends.append(partial(GLib.source_remove, GLib.timeout_add_seconds(PATIENCE_S, explain)))
        self._runner.run(steps, partial(ended, use), partial(ended, partial(tell, heading)))


def _copy_link(name: str, address: str) -> None:
    who = _("It works only for people who have access already. To give access, choose Share…")
    dialog = tell(_("A link to %(name)s is copied", name=name), f"{address}\n\n{who}")
    copy(address)

    def copy_again(*_arguments: object) -> None:
        """Wayland lets only the active window set the clipboard, and the dialog was not active at first."""
        dialog.disconnect_by_func(copy_again)
        copy(address)

    dialog.connect("notify::is-active", copy_again)
