"""A second extension, for tests: it reports the widgets that Nautilus or our program shows, and operates them.

It answers the file ``request`` in the home folder with the file ``answer``. Coordinates and keys would depend on fonts
and on timing.
"""

import json
from pathlib import Path

import gi

gi.require_versions({"Gdk": "4.0", "Gtk": "4.0"})

from gi.repository import Gdk, GLib, Gtk  # noqa: E402


def below(widget):
    if widget.get_mapped():
        yield widget
        child = widget.get_first_child()
        while child is not None:
            yield from below(child)
            child = child.get_next_sibling()


def shown(*kinds):
    widgets = (each for window in Gtk.Window.list_toplevels() for each in below(window))
    return [each for each in widgets if each.__gtype__.name in kinds]


def labels(widget):
    return [each.get_text() for each in below(widget) if isinstance(each, Gtk.Label)]


def cells():
    return {labels(cell)[0]: cell for cell in shown("NautilusGridCell", "NautilusNameCell") if labels(cell)}


def marks():
    found = {}
    for name, cell in cells().items():
        icons = [each.get_gicon() for each in below(cell) if isinstance(each, Gtk.Image) and each.get_gicon()]
        names = [name for icon in icons for name in icon.get_names() if name.startswith("emblem-cloudverge-")]
        theme = Gtk.IconTheme.get_for_display(cell.get_display())
        found[name] = " ".join(name.rpartition("-")[2] for name in names if theme.has_icon(name))
    return found


def select(name):
    """Returns all texts. The one about the selection follows a moment later."""
    if name in cells():
        cells()[name].activate_action("listitem.select", GLib.Variant("(bb)", (False, False)))
    return texts()


def menu(name):
    """Open the menu of a file, or without a name that of the folder. Returns its entries once it is open."""
    if entries := [labels(each)[0] for each in shown("GtkModelButton") if labels(each)]:
        return entries
    (view,) = shown("GtkGridView")
    view.get_model().unselect_all()
    select(name)
    view.activate_action("view.popup-menu", None)
    return []


def close_menu():
    for each in shown("GtkPopoverMenu"):
        each.popdown()
    return True


def press(text):
    """The last entry or button with this text."""
    found = [each for each in shown("GtkModelButton", "GtkButton") if labels(each)[:1] == [text]]
    if not found or not found[-1].is_sensitive():
        return False
    GLib.idle_add(
        found[-1].emit, "clicked", priority=GLib.PRIORITY_HIGH
    )  # after the answer: it may end the program
    return True


def fill(*values):
    """Type into the first entries."""
    entries = shown("GtkEntry", "GtkPasswordEntry")
    for entry, value in zip(entries, values, strict=False):
        entry.set_text(value)
    return len(entries) >= len(values)


def texts():
    return "\n".join(each.get_text() for each in shown("GtkLabel"))


def clipboard():
    board, outcomes = Gdk.Display.get_default().get_clipboard(), []
    board.read_text_async(None, lambda _, outcome: outcomes.append(outcome))
    while not outcomes:
        GLib.MainContext.default().iteration(True)
    return board.read_text_finish(outcomes[0])


def serve():
    request, scratch = Path.home() / "request", Path.home() / "scratch"
    if request.exists():
        name, *arguments = json.loads(request.read_text())
        request.unlink()
        try:
            answer = {"value": globals()[name](*arguments)}
        except Exception as error:
            answer = {"error": repr(error)}
        scratch.write_text(json.dumps(answer))
        scratch.replace(Path.home() / "answer")
    return True


GLib.timeout_add(50, serve)
