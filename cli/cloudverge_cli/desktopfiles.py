"""The files of the Debian package cloudverge-desktop: the program, its launcher, and the menus of file managers.

All menus come from one table, ``ENTRIES``. File managers replace ``%F`` with the selection, each name as one argument.
"""

from importlib.resources import files
from pathlib import Path
from typing import Final

from cloudverge_cli.desktop.actions import ENTRIES, Entry
from cloudverge_cli.desktop.texts import APPLICATION, PURPOSE, TRANSLATIONS
from cloudverge_cli.nautilusfiles import EXTENSIONS, THEME, nautilus_files

PROGRAM: Final = '''\
#!/usr/bin/python3 -IB
"""CloudVerge on the desktop."""

import sys

sys.path.append({extensions!a})

from cloudverge_nautilus.launcher import main

raise SystemExit(main({cv!a}, sys.argv[1:]))
'''
LAUNCHER: Final = f"""\
[Desktop Entry]
Type=Application
Name=CloudVerge
{{comment}}
Exec=cloudverge-desktop
Icon={APPLICATION}
Categories=Network;FileTransfer;
Keywords=cloud;sync;share;files;
StartupNotify=true
"""
FOR_DOLPHIN: Final = f"""\
[Desktop Entry]
Type=Service
MimeType=all/all;
X-KDE-ServiceTypes=KonqPopupMenu/Plugin
X-KDE-Protocols=file
X-KDE-Submenu=CloudVerge
Icon={APPLICATION}
Actions={"".join(f"{number}-{entry.name};" for number, entry in enumerate(ENTRIES))}
"""


def write_desktop_files(prefix: str, cv: str = "/usr/bin/cv", installed_at: str = "/usr") -> None:
    """Write all files below ``prefix``. They work when that folder has become ``installed_at``."""
    for place, text in _desktop_files(cv, f"{installed_at}/share").items():
        path = Path(prefix, place)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text, encoding="utf-8")
        path.chmod(0o755 if text.startswith("#!") else 0o644)


def _desktop_files(cv: str, share: str) -> dict[str, str]:
    found = nautilus_files(cv)
    found[f"applications/{APPLICATION}.desktop"] = LAUNCHER.format(comment=_translated("Comment", PURPOSE))
    icon = files("cloudverge_cli.desktop") / "icon.svg"
    found[f"{THEME}/scalable/apps/{APPLICATION}.svg"] = icon.read_text(encoding="utf-8")
    # Dolphin sorts the actions by their names.
    actions = (
        f"\n[Desktop Action {number}-{entry.name}]\n{_action(entry)}" for number, entry in enumerate(ENTRIES)
    )
    found["kio/servicemenus/cloudverge.desktop"] = FOR_DOLPHIN + "".join(actions)
    for entry in ENTRIES:  # in Thunar's menu "Send To"
        text = f"[Desktop Entry]\nType=Application\n{_action(entry, 'CloudVerge: ')}"
        found[f"Thunar/sendto/cloudverge-{entry.name}.desktop"] = text
    program = PROGRAM.format(extensions=f"{share}/{EXTENSIONS}", cv=cv)
    return {f"share/{path}": text for path, text in found.items()} | {"bin/cloudverge-desktop": program}


def _action(entry: Entry, prefix: str = "") -> str:
    return f"{_translated('Name', entry.label, prefix)}\nIcon={entry.icon}\nExec=cloudverge-desktop {entry.name} %F\n"


def _translated(key: str, text: str, prefix: str = "") -> str:
    others = (f"{key}[{code}]={prefix}{texts[text]}" for code, texts in TRANSLATIONS.items() if text in texts)
    return "\n".join((f"{key}={prefix}{text}", *others))
