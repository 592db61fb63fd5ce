"""Desktop notifications about conflicts, stopped uploads, and shares that have ended in the trash.

``Teller`` decides from the status of the mount, and is pure. ``Notifier`` sends with ``gdbus``, a program of GLib.
"""

import hashlib
import html
import os
import re
import shutil
import subprocess
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

import structlog
import trio

from cloudverge_client.status import (
    MountStatus,
    ProblemKind,
    place_of_saved,
    problems_in,
)
from cloudverge_client.waiting import tick_within

EVERY_S: Final = 5.0
RETRY_S: Final = 60.0  # after nobody took a notification
SEND_S: Final = 30.0
LASTING_S: Final = 30.0  # a shorter failure of uploads is an ordinary retry
ENDED_S: Final = 180.0  # longer than a new mount needs to notice the same stall
LINES_MAX: Final = 3
LINE_CHARS: Final = 400
TOLD: Final = "notified"  # the file with the keys of what the user has been told
PROGRAMS: Final = "/usr/local/bin:/usr/bin:/bin"  # PATH may name a folder in this mount
SERVICE: Final = "org.freedesktop.Notifications"

UPLOAD, CONFLICT = ProblemKind.UPLOAD, "conflict"
# A stop of each kind is told once, even if its words change.
STOPS: Final = (ProblemKind.LOCAL_DISK, ProblemKind.SIGN_IN, ProblemKind.FAILURE, UPLOAD)

_log = structlog.get_logger()


class Notice(NamedTuple):
    """One notification, in plain text. ``keys``: of the events in it."""

    summary: str
    body: str
    keys: frozenset[str]


def _key(kind: str, text: str) -> str:
    return f"{kind}-{hashlib.sha256(text.encode(errors='backslashreplace')).hexdigest()[:16]}"


def _of_kind(status: MountStatus, wanted: ProblemKind) -> dict[str, str]:
    return {_key(kind, text): text for kind, text in problems_in(status) if kind == wanted}


def _conflicts(status: MountStatus) -> dict[str, str]:
    found, counts = {}, Counter[str]()
    for text in status["conflicts"]:
        counts[text] += 1  # a later conflict can have the same words
        found[_key(CONFLICT, f"{counts[text]} {text}")] = text
    return found


def _stops(status: MountStatus) -> dict[str, str]:
    if status["right_ended"]:
        return {"right": status["right_ended"]}
    found = {_key("aside", place_of_saved(text)): text for text in status["not_sent"]}
    for kind, text in problems_in(status):
        if kind in STOPS:
            found.setdefault(kind, text)
    if 0 < status["quota_bytes"] <= status["used_bytes"]:
        found[UPLOAD] = "the quota is used up: delete files, or ask for a larger quota"
    if status["is_away"]:
        found.pop(UPLOAD, None)
    return found


def _body(status: MountStatus, texts: list[str], advice: str) -> str:
    lines = [_line(text) for text in texts[:LINES_MAX]]
    lines += [f"and {len(texts) - LINES_MAX} more"] if len(texts) > LINES_MAX else []
    return "\n".join([*lines, f"In {_line(status['mountpoint'])}. {advice}"])


def _line(text: str) -> str:
    """Names can contain line breaks, and bytes that are not UTF-8."""
    line = "".join(each if each.isprintable() else "\N{REPLACEMENT CHARACTER}" for each in text[:LINE_CHARS])
    return line + "…" * (len(text) > LINE_CHARS)


class Teller:
    """Decides what is new. ``told`` has the keys of current events that the user knows: add those of each notice."""

    def __init__(self, told: Iterable[str] = ()) -> None:
        self.told = set(told)
        self._seen_at: dict[str, float] = {}
        self._failing_since: float | None = None

    def look(self, status: MountStatus, now: float) -> list[Notice]:
        """At most one notice about stops, one about conflicts, one about shares, and one about the trash."""
        stops, conflicts = _stops(status), _conflicts(status)
        shares, left = _of_kind(status, ProblemKind.SHARE_ENDED), _of_kind(status, ProblemKind.LEFT_IN_TRASH)
        self._forget_ended({*stops, *conflicts, *shares, *left}, now, is_away=status["is_away"])
        if UPLOAD not in stops:
            self._failing_since = None
        elif self._failing_since is None:
            self._failing_since = now
        if self._failing_since is not None and now < self._failing_since + LASTING_S:
            del stops[UPLOAD]
        notices = []
        if new := {key: text for key, text in stops.items() if key not in self.told}:
            body = _body(status, [*dict.fromkeys(new.values())], "cv status tells more.")
            notices.append(Notice("CloudVerge cannot upload your changes", body, frozenset(new)))
        if new := {key: text for key, text in conflicts.items() if key not in self.told}:
            summary = "A conflict with another device"
            summary = summary if len(new) == 1 else f"{len(new)} conflicts with other devices"
            body = _body(status, [*new.values()], "cv conflicts lists all conflicts.")
            notices.append(Notice(summary, body, frozenset(new)))
        if new := {key: text for key, text in shares.items() if key not in self.told}:
            body = _body(status, [*new.values()], "cv status tells more.")
            notices.append(Notice("Restored files are no longer shared", body, frozenset(new)))
        if new := {key: text for key, text in left.items() if key not in self.told}:
            body = _body(status, [*new.values()], "Restore them from the trash if you need them.")
            notices.append(Notice("Some files have stayed in the trash", body, frozenset(new)))
        return notices

    def _forget_ended(self, current: set[str], now: float, *, is_away: bool) -> None:
        """Offline, the status does not show whether a stop has ended."""
        seen_at = {
            key: now if key in current or is_away else self._seen_at.get(key, now) for key in self.told
        }
        self.told = {
            key
            for key, at in seen_at.items()
            if key in current or (not key.startswith(CONFLICT) and now < at + ENDED_S)
        }
        self._seen_at = seen_at


class Notifier:
    """``progress`` gives the status of the mount. With the mount's ``folder``, later mounts repeat nothing."""

    def __init__(
        self,
        progress: Callable[[], MountStatus],
        folder: Path | None = None,
        environment: Mapping[str, str] = os.environ,
    ) -> None:
        self._progress, self._environment = progress, environment
        self._file = None if folder is None else folder / TOLD

    async def run(self) -> None:
        """Until cancelled. It returns if there can be no notifications, and never raises."""
        gdbus = shutil.which("gdbus", path=PROGRAMS)
        if gdbus is None or not (self._address or self._environment.get("XDG_RUNTIME_DIR")):
            return
        try:
            await self._watch(gdbus)
        except Exception as error:  # the files matter more than the notifications
            _log.error("desktop notifications have stopped", exc_info=error)

    @property
    def _address(self) -> str:
        """Of the session bus, or "". It can appear later, when the user logs in."""
        if address := self._environment.get("DBUS_SESSION_BUS_ADDRESS"):
            return address if address.startswith("unix:") else ""
        runtime = self._environment.get("XDG_RUNTIME_DIR")
        return f"unix:path={runtime}/bus" if runtime and os.path.exists(f"{runtime}/bus") else ""

    async def _watch(self, gdbus: str) -> None:
        stored = self._load()
        teller = Teller(stored)
        while True:
            pause_s = EVERY_S
            for notice in teller.look(self._progress(), trio.current_time()) if self._address else ():
                if await self._send(gdbus, notice):
                    teller.told |= notice.keys
                else:
                    pause_s = RETRY_S
            if teller.told != stored:
                stored = set(teller.told)
                self._store(stored)
            await trio.sleep_until(tick_within(pause_s))

    def _load(self) -> set[str]:
        with suppress(OSError, ValueError):
            return set(self._file.read_text().split()) if self._file else set()
        return set()

    def _store(self, told: set[str]) -> None:
        if self._file:
            with suppress(OSError):  # at worst, the next mount repeats a notification
                self._file.write_text("\n".join(told))

    async def _send(self, gdbus: str, notice: Notice) -> bool:
        """Returns whether the desktop has taken it."""
        abilities = await self._call(gdbus, "GetCapabilities")
        if abilities is None:
            return False
        body = html.escape(notice.body, quote=False) if "'body-markup'" in abilities else notice.body
        sender = _quoted("CloudVerge"), "uint32 0", _quoted("dialog-warning")
        rest = "@as []", "@a{sv} {}", "int32 -1"  # no buttons, no hints, the usual duration
        return (
            await self._call(gdbus, "Notify", *sender, _quoted(notice.summary), _quoted(body), *rest)
            is not None
        )

    async def _call(self, gdbus: str, method: str, *arguments: str) -> str | None:
        place = f"--dest={SERVICE}", f"--object-path=/{SERVICE.replace('.', '/')}"
        with trio.move_on_after(SEND_S), suppress(OSError, subprocess.CalledProcessError):
            done = await trio.run_process(
                [gdbus, "call", "--session", *place, f"--method={SERVICE}.{method}", *arguments],
                capture_stdout=True,
                stderr=subprocess.DEVNULL,
                env={"DBUS_SESSION_BUS_ADDRESS": self._address},
                # Closing a file of this mount before the exec would wait for this process, which waits for the exec.
                close_fds=False,
            )
            return done.stdout.decode(errors="replace")
        return None


def _quoted(text: str) -> str:
    """A string in the text format of GVariant, in ASCII."""
    return "'" + re.sub(r"[^A-Za-z0-9 ]", lambda match: f"\\U{ord(match[0]):08x}", text) + "'"
