"""What the main window says about a mount, and the commands that tell it. No I/O; see ``actions`` for ``Steps``."""

import json
import os
import re
from typing import Any, Final, NamedTuple

from .actions import Steps, checked, web_address
from .texts import _

CONFLICTS_MAX: Final = 10
RECENT_LINES: Final = 10


class Overview(NamedTuple):
    """The state of a mount. The problems are sentences of ``cv``, with their remedies."""

    icon: str
    headline: str
    uploads: str = ""
    problems: tuple[str, ...] = ()
    usage: str = ""
    used_share: float | None = None  # of the quota
    conflicts: tuple[tuple[str, str], ...] = ()  # a sentence, and the folder of the file
    needs_sign_in: bool = False
    is_mounted: bool = True


def size_in_words(size: float) -> str:
    """Such as "2.5 MiB", as ``cv`` and the page count."""
    for unit in ("B", "KiB", "MiB", "GiB", "TiB"):
        if size < 1024 or unit == "TiB":
            break
        size /= 1024
    return f"{size:.{0 if unit == 'B' else 1}f} {unit}"


def overview_of(status: dict[str, Any], conflicts: list[Any]) -> Overview:
    """From ``cv status --json`` and ``cv conflicts --json``. The first mount is the user's, the others its shares."""
    mounts, own = status["mounts"], status["mounts"][0]
    uploads, left = _uploads(mounts), status.get("left_unsent", ())
    problems = (*status["problems"], *left)
    if own.get("is_away"):
        icon, headline = "network-offline-symbolic", _("The server cannot be reached")
    elif problems:
        icon, headline = "dialog-warning-symbolic", _("Something needs your attention")
    elif uploads:
        icon, headline = "emblem-synchronizing-symbolic", _("Uploading…")
    else:
        icon, headline = "emblem-ok-symbolic", _("Everything is uploaded")
    if needs_sign_in := "sign-in" in own.get("degraded_kinds", ()):
        headline = _("You are signed out")
    needs_sign_in = needs_sign_in or bool(own.get("right_ended"))  # as after a reset of the password
    if problems and not uploads and not left and all(map(_has_counted, mounts)):
        uploads = _("No change waits for its upload.")
    notices = dict.fromkeys(notice for each in mounts for notice in each.get("notices", ()))
    shown = tuple(_conflict(*each) for each in conflicts)
    return Overview(icon, headline, uploads, (*problems, *notices), *_usage(own), shown, needs_sign_in)


def _has_counted(mount: dict[str, Any]) -> bool:
    """A silent mount, and a share that cannot be opened, report no pending changes although they may have some."""
    return not (mount.get("is_silent") or ("share_of" in mount and mount.get("degraded")))


def _uploads(mounts: list[dict[str, Any]]) -> str:
    files, size, changes = (
        sum(each[f"pending_{key}"] for each in mounts) for key in ("files", "bytes", "entries")
    )
    if files:
        return _("Files to upload: %(count)s (%(size)s)", count=files, size=size_in_words(size))
    return _("Changes to upload: %(count)s", count=changes) if changes else ""


def _usage(mount: dict[str, Any]) -> tuple[str, float | None]:
    used, quota = mount.get("used_bytes"), mount.get("quota_bytes")
    if used is None:
        return "", None
    if not quota:
        return _("%(used)s used", used=size_in_words(used)), None
    text = _("%(used)s used of %(quota)s", used=size_in_words(used), quota=size_in_words(quota))
    return text, min(1.0, used / quota)


def _conflict(mountpoint: str, conflict: dict[str, Any]) -> tuple[str, str]:
    path, yours = conflict["path"], conflict.get("yours", "")
    if yours:
        text = _(
            "%(path)s was also changed on another device. Your version is %(copy)s.", path=path, copy=yours
        )
    elif conflict.get("is_unmoved"):
        text = _("%(path)s was not moved here, because another device has moved or deleted it.", path=path)
    else:
        text = _("%(path)s was not deleted, because another device has changed it.", path=path)
    if conflict.get("missing_bytes"):
        text += " " + _("A part of your version could not be read: see its earlier versions.")
    return text, os.path.dirname(mountpoint + (yours or path))


def is_attached(folder: str) -> Steps[bool]:
    """``cv status`` also succeeds after an eject: while the process uploads, or if another mount lies around it."""
    result = yield ["findmnt", "--nocanonicalize", "--mountpoint", folder]
    return result.is_ok


def _ejected(state: Overview) -> Overview:
    return state._replace(
        icon="media-eject-symbolic", headline=_("Your folder is not connected"), is_mounted=False
    )


class Watcher:
    """Asks about the mount at ``folder``. ``cv`` is the path of that program."""

    def __init__(self, cv: str, folder: str) -> None:
        self._cv, self._folder = cv, folder

    def look(self) -> Steps[Overview]:
        """The present state."""
        result = yield [self._cv, "status", "--json", "--", self._folder]
        if not result.is_ok:
            # An eject gives no warning, so only this page tells that the device has the only copy of some changes.
            left = json.loads((yield from checked([self._cv, "status", "--json"])))["left_unsent"]
            only_here = _("Some changes are only on this computer. Connect to upload them.") if left else ""
            return _ejected(Overview("", "", only_here, tuple(left)))
        status, conflicts = json.loads(result.output), []
        if any(each.get("conflicts") for each in status["mounts"]):
            conflicts = json.loads(
                (yield from checked([self._cv, "conflicts", "--json", "--", self._folder]))
            )
        state = overview_of(status, conflicts)
        return state if (yield from is_attached(self._folder)) else _ejected(state)

    def recent(self) -> Steps[list[str]]:
        """The newest changes, as sentences."""
        output = yield from checked([self._cv, "log", f"--limit={RECENT_LINES}", "--", self._folder])
        lines = (line for line in os.fsdecode(output).splitlines() if not line.startswith("WHEN "))
        return [re.sub(" {2,}", " · ", line, count=2) for line in lines]  # the columns of its table

    def clear_conflicts(self) -> Steps[None]:
        """Clear their list. No file changes."""
        yield from checked([self._cv, "conflicts", "--done", "--", self._folder])

    def web_page(self) -> Steps[str]:
        """An address that signs the browser in."""
        output = yield from checked([self._cv, "web", "--print", "--", self._folder])
        return web_address(os.fsdecode(output))
