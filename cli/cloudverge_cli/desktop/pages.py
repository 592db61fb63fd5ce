"""The main window, which shows one page at a time."""

# ruff: noqa: ANN401  the objects of GTK have no annotations

from collections.abc import Callable
from typing import Any, Final

from .widgets import Gtk, button, column, label, row

PAGE_MARGINS: Final = {f"margin_{side}": 24 for side in ("top", "bottom", "start", "end")}

Choice = tuple[str, Callable[[], object]]  # the text of a button, and what it does


class Pages:
    """``window`` is the window of GTK."""

    def __init__(self, application: Any) -> None:
        self._scrolled = Gtk.ScrolledWindow(hscrollbar_policy=Gtk.PolicyType.NEVER)
        self.window = Gtk.ApplicationWindow(
            application=application,
            title="CloudVerge",
            default_width=560,
            default_height=560,
            child=self._scrolled,
        )
        self.window.set_titlebar(Gtk.HeaderBar())

    def show(self, *children: Any) -> None:
        """Replace the page."""
        self._scrolled.set_child(column(*children, spacing=16, **PAGE_MARGINS))

    def form(
        self, title: str, *children: Any, main: Choice | None, back: Choice | None = None, error: str = ""
    ) -> None:
        """A page with a question. Enter presses ``main``, and the first entry gets the focus."""
        first = main and button(*main, "suggested-action")
        buttons = row(
            back and button(*back), Gtk.Box(hexpand=True), first, vexpand=True, valign=Gtk.Align.END
        )
        complaint = label(error, "error", is_selectable=True) if error else None
        self.show(label(title, "title-2"), *children, complaint, buttons)
        self.window.set_default_widget(first)
        self.window.set_focus(_empty_entry(self._scrolled) or first)

    def wait(self, title: str, *children: Any, back: Choice | None = None) -> None:
        """A page for the time in which a command runs."""
        self.form(title, *children, Gtk.Spinner(spinning=True, height_request=32), main=None, back=back)


def _empty_entry(widget: Any) -> Any:
    if isinstance(widget, Gtk.Text):
        return None if widget.get_text() else widget
    return next(filter(None, map(_empty_entry, widget.observe_children())), None)
