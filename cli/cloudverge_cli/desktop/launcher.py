"""``cloudverge-desktop`` opens the main window. ``cloudverge-desktop ACTION PATH...`` runs an entry of the menus."""

import os
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from .actions import ENTRIES, Actions, Entry, Item
from .mainwindow import MainWindow, Settings
from .menu import Menu
from .pages import Pages
from .processes import Runner
from .texts import APPLICATION, _
from .widgets import Gio, GLib, Gtk, name_of, tell

USAGE: Final = f"usage: cloudverge-desktop [{'|'.join(each.name for each in ENTRIES)} PATH...]"
GNOME_INTERFACE: Final = "org.gnome.desktop.interface"
TICK_MS: Final = 200


def main(cv: str, arguments: Sequence[str]) -> int:
    """Returns the exit status."""
    entry = next((each for each in ENTRIES if arguments[1:] and each.name == arguments[0]), None)
    if arguments and entry is None:
        is_asked = arguments[0] in ("-h", "--help")
        print(USAGE, file=sys.stdout if is_asked else sys.stderr)
        return 0 if is_asked else 2
    paths = list(map(os.path.abspath, arguments[1:]))
    os.chdir("/")  # a working folder in the mount would prevent an eject
    GLib.set_prgname(APPLICATION)
    flags = Gio.ApplicationFlags.NON_UNIQUE if entry else Gio.ApplicationFlags.FLAGS_NONE
    application = Gtk.Application(application_id=APPLICATION, flags=flags)
    application.connect("startup", lambda _application: _follow_the_desktop())
    if entry is None:
        _open_window_on_start(application, cv)
    else:
        application.connect("activate", lambda _application: _run_entry(application, cv, entry, paths))
    return int(application.run([]))


def _follow_the_desktop() -> None:
    """GTK itself does not follow GNOME's dark style."""
    Gtk.Window.set_default_icon_name(APPLICATION)
    schemas = Gio.SettingsSchemaSource.get_default()
    schema = schemas and schemas.lookup(GNOME_INTERFACE, True)
    if (
        schema
        and schema.has_key("color-scheme")
        and Gio.Settings.new(GNOME_INTERFACE)["color-scheme"] == "prefer-dark"
    ):
        Gtk.Settings.get_default().set_property("gtk-application-prefer-dark-theme", True)


def _open_window_on_start(application: Gtk.Application, cv: str) -> None:
    def open_window(_application: object) -> None:
        def start_again(_application: object) -> None:
            pages.window.present()
            window.start_again()

        pages = Pages(application)
        settings = Settings(Path(GLib.get_user_config_dir(), "cloudverge-desktop/settings.json"))
        window = MainWindow(pages, Runner(), settings, cv)
        application.disconnect_by_func(open_window)
        application.connect("activate", start_again)
        application.connect("shutdown", lambda _application: window.stop())
        window.start()
        pages.window.present()

    application.connect("activate", open_window)


def _run_entry(application: Gtk.Application, cv: str, entry: Entry, paths: Sequence[str]) -> None:
    runner, items = Runner(), list(map(_item, paths))
    if outside := [item.path for item in items if not item.state]:
        heading = _("%(name)s is not in your CloudVerge folder", name=name_of(outside[0]))
        tell(heading, _("Move it there first. If the folder is not connected, open CloudVerge."))
    elif entry.is_for_one and len(items) > 1:
        tell(_(entry.label), _("Select only one file or folder."))
    else:
        Menu(Actions(cv), runner, changed=lambda _items: None).do(entry, items)

    def end_when_idle() -> bool:
        if runner.is_idle and not any(window.get_visible() for window in Gtk.Window.list_toplevels()):
            application.release()
            return False
        return True

    application.hold()
    GLib.timeout_add(TICK_MS, end_when_idle)


def _item(path: str) -> Item:
    """A symlink, such as a share in the folder Shared, stands for what the file manager shows: its target."""
    path = os.path.realpath(path)
    try:
        return Item(path, os.getxattr(path, "user.cloudverge.state").decode(), os.path.isdir(path))
    except (OSError, UnicodeError):
        return Item(path, "")
