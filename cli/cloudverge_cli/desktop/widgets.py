"""The parts that all windows share. No label is markup, so any name stays text."""

# ruff: noqa: ANN401  the objects of GTK have no annotations

import os
from collections.abc import Callable
from typing import Any, Final

import gi  # type: ignore[import-not-found]

gi.require_versions({"Gdk": "4.0", "Gtk": "4.0", "Pango": "1.0"})

from gi.repository import Gdk, Gio, GLib, GObject, Gtk, Pango  # type: ignore[import-not-found]  # noqa: E402

from .texts import _, readable  # noqa: E402

__all__ = ["GLib", "Gdk", "Gio", "Gtk", "Pango"]  # in the versions that are required above

MARGINS: Final = {f"margin_{side}": 12 for side in ("top", "bottom", "start", "end")}


def name_of(path: str) -> str:
    """The name of a file, in quotes."""
    return _("“%(name)s”", name=readable(os.path.basename(path)))


def label(text: str, *styles: str, is_selectable: bool = False) -> Any:
    """A paragraph. ``styles`` are classes of GTK's theme."""
    made = Gtk.Label(
        label=readable(text), xalign=0, hexpand=True, selectable=is_selectable, max_width_chars=50
    )
    made.set_properties(wrap=True, wrap_mode=Pango.WrapMode.WORD_CHAR, css_classes=styles)
    return made


def button(text: str, act: Callable[[], object], *styles: str) -> Any:
    """A button that calls ``act``."""
    made = Gtk.Button(label=readable(text), valign=Gtk.Align.CENTER)
    for style in styles:
        made.add_css_class(style)
    made.connect("clicked", lambda _button: act())
    return made


def column(*children: Any, spacing: int = 12, **properties: object) -> Any:
    """A box with the children one below the other. Those that are None are left out."""
    return _filled(Gtk.Box(orientation=Gtk.Orientation.VERTICAL, spacing=spacing, **properties), children)


def row(*children: Any, **properties: object) -> Any:
    """A box with the children side by side. Those that are None are left out."""
    return _filled(Gtk.Box(spacing=12, **properties), children)


def _filled(box: Any, children: tuple[Any, ...]) -> Any:
    for child in children:
        if child is not None:
            box.append(child)
    return box


def field(text: str, entry: Any) -> Any:
    """An entry below its label, which screen readers read with it. Enter presses the main button."""
    entry.set_property("activates-default", True)
    above = label(text)
    above.set_mnemonic_widget(entry)
    return column(above, entry, spacing=4)


def parent_window() -> Any:
    """The window above which a new one belongs, or None."""
    return Gio.Application.get_default().get_active_window()


def tell(heading: str, text: str) -> Any:
    """Show a message until the user closes it."""
    dialog = Gtk.MessageDialog(transient_for=parent_window(), text=heading, secondary_text=text)
    dialog.add_button(_("Close"), Gtk.ResponseType.CLOSE)
    dialog.connect("response", lambda *_arguments: dialog.destroy())
    dialog.present()
    return dialog


def copy(text: str) -> None:
    """Put a text on the clipboard."""
    content = Gdk.ContentProvider.new_for_value(GObject.Value(str, text))
    Gdk.Display.get_default().get_clipboard().set_content(content)


def launch(address: str) -> None:
    """Open a web page or a folder in the user's program for it."""
    try:
        Gio.AppInfo.launch_default_for_uri(address, Gdk.Display.get_default().get_app_launch_context())
    except GLib.Error as error:
        tell(_("No program could open this address"), f"{address}\n\n{error.message}")


def open_folder(path: str) -> None:
    """Show a folder in the file manager."""
    launch(Gio.File.new_for_path(path).get_uri())
