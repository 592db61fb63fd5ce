"""The page that shows whether all is uploaded. It asks ``cv`` again every few seconds, while the window is open."""

# ruff: noqa: ANN401  the objects of GTK have no annotations

import time
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from .overview import CONFLICTS_MAX, Overview, Watcher
from .pages import Pages
from .processes import Runner
from .texts import _
from .widgets import GLib, Gtk, button, column, label, launch, open_folder, row, tell

LOOK_EVERY_S: Final = 3
LOOKS_PER_LOG: Final = (
    10  # and so many more for each second that the log took, to spare the server of a large space
)


class StatePage:
    """``connect`` mounts the folder again. ``sign_in`` is None if the account of the mount is not known."""

    def __init__(
        self,
        pages: Pages,
        runner: Runner,
        watcher: Watcher,
        folder: str,
        connect: Callable[[], None],
        sign_in: Callable[[], None] | None,
    ) -> None:
        self._pages, self._runner, self._watcher, self._folder = pages, runner, watcher, folder
        self._connect, self._sign_in = connect, sign_in
        # Each part is replaced only when it has changed, so that a click or a selection is not interrupted.
        self._headline, self._buttons, self._details, self._recent = (Gtk.Box() for _each in range(4))
        self._shown: dict[Any, object] = {}
        self._is_open, self._is_reading_log, self._looks_until_log = True, False, 0

    def open(self, note: str = "") -> None:
        """Show the page, with a ``note`` about the start."""
        remark = label(note, "dim-label", is_selectable=True) if note else None
        self._pages.show(self._headline, self._buttons, self._details, remark, self._recent)
        self._look()

    def close(self) -> None:
        """Stop asking."""
        self._is_open = False

    def _look(self) -> bool:
        def failed(why: str) -> None:
            self._show(Overview("dialog-warning-symbolic", _("The state is not known"), problems=(why,)))

        if self._is_open:
            self._runner.run(self._watcher.look(), self._show, failed)
        return False

    def _show(self, state: Overview) -> None:
        GLib.timeout_add_seconds(LOOK_EVERY_S, self._look)
        self._fill(self._headline, _headline, state.icon, state.headline, state.uploads, self._folder)
        self._fill(self._buttons, self._buttons_for, state.is_mounted, state.needs_sign_in)
        self._fill(self._details, self._details_of, state._replace(uploads=""))
        self._looks_until_log -= 1
        if state.uploads and not state.problems:  # the log waits for the uploads, and changes with them
            self._looks_until_log = 0
        elif self._looks_until_log < 0 and state.is_mounted and not self._is_reading_log:
            self._is_reading_log, show = True, partial(self._show_recent, time.monotonic())
            self._runner.run(self._watcher.recent(), show, lambda _why: show([]))

    def _show_recent(self, asked_at_s: float, lines: list[str]) -> None:
        self._is_reading_log = False
        self._looks_until_log = LOOKS_PER_LOG * (1 + int(time.monotonic() - asked_at_s))
        self._fill(self._recent, _recent, lines)

    def _fill(self, box: Any, make: Callable[..., Any], *facts: object) -> None:
        if self._shown.get(box) != facts:
            self._shown[box] = facts
            if old := box.get_first_child():
                box.remove(old)
            box.append(make(*facts))

    def _buttons_for(self, is_mounted: bool, needs_sign_in: bool) -> Any:
        if not is_mounted:
            return button(_("Connect"), self._connect, "suggested-action")
        failed = partial(tell, _("Cannot open the web page"))
        return row(
            button(_("Sign in again"), self._sign_in, "suggested-action")
            if needs_sign_in and self._sign_in
            else None,
            button(_("Open the folder"), partial(open_folder, self._folder)),
            button(
                _("Open the web page"), lambda: self._runner.run(self._watcher.web_page(), launch, failed)
            ),
        )

    def _details_of(self, state: Overview) -> Any:
        parts = [label(problem, is_selectable=True) for problem in state.problems]
        if state.usage:
            bar = None if state.used_share is None else Gtk.ProgressBar(fraction=state.used_share)
            parts.append(column(label(state.usage), bar, spacing=4))
        if state.conflicts:
            failed = partial(tell, _("Cannot clear the list"))
            clear = lambda: self._runner.run(self._watcher.clear_conflicts(), lambda _nothing: None, failed)  # noqa: E731
            parts.append(row(label(_("Conflicts"), "heading"), button(_("Clear the list"), clear)))
        for text, folder in state.conflicts[-CONFLICTS_MAX:]:
            parts.append(row(label(text), button(_("Show"), partial(open_folder, folder))))
        if (more := len(state.conflicts) - CONFLICTS_MAX) > 0:
            parts.append(label(_("Earlier conflicts: %(count)s. cv conflicts lists all.", count=more)))
        return column(*parts)


def _headline(icon: str, headline: str, uploads: str, folder: str) -> Any:
    words = column(
        label(headline, "title-2"), label(uploads) if uploads else None, label(folder, "dim-label"), spacing=4
    )
    return row(Gtk.Image(icon_name=icon, pixel_size=40), words)


def _recent(lines: list[str]) -> Any:
    heading = label(_("Recent changes"), "heading") if lines else None
    return column(heading, *(label(line, "caption") for line in lines), spacing=6)
