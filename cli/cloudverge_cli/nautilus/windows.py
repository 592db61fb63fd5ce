"""The windows of the extension: messages, and the versions of a file. No label is markup."""

import os
import time
from typing import Any, Final

import gi  # type: ignore[import-not-found]

gi.require_versions({"Gdk": "4.0", "Gtk": "4.0", "Pango": "1.0"})

from gi.repository import Gdk, Gio, GLib, GObject, Gtk, Pango  # type: ignore[import-not-found]  # noqa: E402

from .actions import Actions, readable  # noqa: E402
from .processes import Runner  # noqa: E402

VERSIONS_MAX: Final = 200
MARGINS: Final = {f"margin_{side}": 12 for side in ("top", "bottom", "start", "end")}


def name_of(path: str) -> str:
    """The name of a file, in quotes."""
    return f"“{readable(os.path.basename(path))}”"


def tell(heading: str, text: str) -> None:
    """Show a message until the user closes it."""
    dialog = Gtk.MessageDialog(
        transient_for=Gio.Application.get_default().get_active_window(),
        text=heading,
        secondary_text=text,
        buttons=Gtk.ButtonsType.CLOSE,
    )
    dialog.connect("response", lambda *_: dialog.destroy())
    dialog.present()


def copy_link(path: str, link: dict[str, Any]) -> None:
    """Put a new link on the clipboard. The user must know that it is public."""
    content = Gdk.ContentProvider.new_for_value(GObject.Value(str, link["url"]))
    Gdk.Display.get_default().get_clipboard().set_content(content)
    tell(
        f"A link to {name_of(path)} is copied",
        f"{link['url']}\n\nEverybody who has it can download the file. To end it, run cv revoke {link['id']}.",
    )


class VersionsWindow:
    """Lists the versions of a file, each with a button that restores it."""

    def __init__(self, path: str, actions: Actions, runner: Runner) -> None:
        self._path, self._actions, self._runner = path, actions, runner
        self._parent = Gio.Application.get_default().get_active_window()
        self._note = Gtk.Label(label="Reading the versions…", wrap=True, xalign=0)
        self._rows = Gtk.ScrolledWindow(vexpand=True, hscrollbar_policy=Gtk.PolicyType.NEVER)

    def open(self) -> None:
        """Show the window at once, and the versions when they arrive."""
        box = Gtk.Box(orientation=Gtk.Orientation.VERTICAL, spacing=12, **MARGINS)
        box.append(self._note)
        box.append(self._rows)
        window = Gtk.Window(
            title=f"Versions of {name_of(self._path)}",
            transient_for=self._parent,
            default_width=480,
            default_height=400,
            child=box,
        )
        window.set_titlebar(Gtk.HeaderBar())
        keys = Gtk.ShortcutController()
        keys.add_shortcut(
            Gtk.Shortcut.new(Gtk.ShortcutTrigger.parse_string("Escape"), Gtk.NamedAction.new("window.close"))
        )
        window.add_controller(keys)
        window.present()
        self._load("A version that you replace stays in this list.")

    def _load(self, note: str) -> None:
        self._runner.run(
            self._actions.versions(self._path),
            lambda versions: self._show(versions, note),
            lambda why: self._fail(f"The versions cannot be listed: {why}"),
        )

    def _show(self, versions: list[dict[str, Any]], note: str) -> None:
        rows = Gtk.ListBox(selection_mode=Gtk.SelectionMode.NONE, valign=Gtk.Align.START)
        rows.add_css_class("boxed-list")
        for version in versions[:VERSIONS_MAX]:
            rows.append(Gtk.ListBoxRow(child=self._row(version), activatable=False))
        if len(versions) > VERSIONS_MAX:
            note += f" These are the newest {VERSIONS_MAX}: cv history lists all."
        self._note.set_text(note if versions else "No version of this file is kept.")
        self._rows.set_child(rows)
        self._rows.set_sensitive(True)

    def _row(self, version: dict[str, Any]) -> object:
        who = readable(" on ".join(filter(None, (version["user"], version["device"]))))
        size = GLib.format_size(version["size"])
        size += ", only partly uploaded" if version.get("is_incomplete") else ""
        size += ", another file" if version.get("is_other_file") else ""
        details = Gtk.Label(label=f"{size}, {who}" if who else size, xalign=0)
        details.set_ellipsize(Pango.EllipsizeMode.END)
        details.add_css_class("dim-label")
        words = Gtk.Box(orientation=Gtk.Orientation.VERTICAL, hexpand=True)
        words.append(Gtk.Label(label=_when(version), xalign=0))
        words.append(details)
        row = Gtk.Box(spacing=12, **MARGINS)
        row.append(words)
        if version["is_current"]:
            row.append(Gtk.Label(label="Current"))
        else:
            button = Gtk.Button(label="Restore", valign=Gtk.Align.CENTER)
            button.connect("clicked", lambda _: self._restore(version))
            row.append(button)
        return row

    def _restore(self, version: dict[str, Any]) -> None:
        self._rows.set_sensitive(False)
        self._note.set_text("Restoring…")
        self._runner.run(
            self._actions.restore(self._path, version["version"]),
            lambda _: self._restored(version),
            lambda why: self._fail(f"The version was not restored: {why}"),
        )

    def _restored(self, version: dict[str, Any]) -> None:
        ended = (
            " All shares and links of the replaced file have ended." if version.get("is_other_file") else ""
        )
        self._load(f"The version of {_when(version)} is restored.{ended}")
        if self._parent is not None:  # a restore causes no inotify event
            Gtk.Widget.activate_action(self._parent, "win.reload", None)

    def _fail(self, text: str) -> None:
        self._note.set_text(text)
        self._rows.set_sensitive(True)


def _when(version: dict[str, Any]) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(version["at"]))
