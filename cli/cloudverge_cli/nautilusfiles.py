"""The files that make the package ``desktop`` an extension of the file manager."""

from importlib.resources import files
from typing import Final

EXTENSIONS: Final = "nautilus-python/extensions"
THEME: Final = "icons/hicolor"  # all themes fall back to it
LOADER: Final = '''\
"""CloudVerge in Nautilus. Written by cv install-helper --nautilus, or for the package cloudverge-desktop."""

from gi.repository import GObject, Nautilus

from cloudverge_nautilus.extension import extension_for

_extension = extension_for({cv!a})


class CloudVerge(GObject.GObject, Nautilus.InfoProvider, Nautilus.MenuProvider):
    count = 0

    def __init__(self):
        super().__init__()
        CloudVerge.count += 1
        if CloudVerge.count == 1:  # Nautilus makes one for each data folder with this file
            self.update_file_info = _extension.update_file_info
            self.get_file_items = _extension.get_file_items
            self.get_background_items = _extension.get_background_items
'''


def nautilus_files(cv: str) -> dict[str, str]:
    """The text of each file of the extension, by its path below a data folder.

    ``cv``: the full path of that program, because a desktop's PATH may lack it.
    """
    package, found = files("cloudverge_cli.desktop"), {}
    for source, suffix, place in (
        (package, (".py", ".json"), f"{EXTENSIONS}/cloudverge_nautilus"),
        (package / "icons", (".svg",), f"{THEME}/scalable/emblems"),
    ):
        for each in source.iterdir():
            if each.name.endswith(suffix):
                found[f"{place}/{each.name}"] = each.read_text(encoding="utf-8")
    return found | {f"{EXTENSIONS}/cloudverge_extension.py": LOADER.format(cv=cv)}
