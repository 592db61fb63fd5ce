"""Merges two logs: changes to files (from the metaserver) and changes to rights (from auth). Pure.

auth's log describes a change in words. A change to a grant or link is included if it concerns the requested path: it
has the number of a grant that reaches the path, or it names the path, a folder above it, or something below it.
"""

import os
import re
from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from cloudverge_client.account.answers import Grant, Log, LogEntry
from cloudverge_client.words.units import seconds_of
from cloudverge_protocol.jsontext import readable

ABOUT_PARTS: Final = ("grant.", "token.", "link.")
_NAMED: Final = re.compile(r"(\d+): (.*)", re.DOTALL)
_AFTER_PATH: Final = ("", " to ", " for ", ", ")


class Line(msgspec.Struct, frozen=True):
    """One change. ``log`` says which log it is from: "files" or "rights"."""

    log: str
    at: float | None
    user: str
    device: str
    action: str
    path: str
    detail: str
    seq: int
    hash: str


def shared_path(path: str) -> str:
    """A path in the form that auth stores and logs: valid UTF-8, without control characters."""
    return re.sub("[\0-\x1f\x7f-\x9f]", "\ufffd", readable(path))


def merged(files: Log, rights: Log, path: str, reaching: Iterable[Grant], limit: int) -> list[Line]:
    """The newest ``limit`` lines of both logs, newest first. ``reaching`` are the grants that reach ``path``."""
    numbers = {grant.id for grant in reaching}
    lines = [_line("files", entry) for entry in files.entries]
    lines += [_line("rights", entry) for entry in concerning(rights.entries, path, numbers)]
    return sorted(lines, key=lambda line: line.at or 0.0, reverse=True)[:limit]


def concerning(entries: Sequence[LogEntry], path: str, numbers: Iterable[int]) -> list[LogEntry]:
    """The changes to rights that concern ``path``.

    A later change of a share names only its number, not its path. So the numbers are collected first.
    """
    known = set(numbers)
    for entry in entries:
        named = _NAMED.fullmatch(str(entry.detail))
        if named and entry.action.startswith(ABOUT_PARTS) and concerns(entry, path, known):
            known.add(int(named[1]))
    return [entry for entry in entries if concerns(entry, path, known)]


def concerns(entry: LogEntry, path: str, numbers: Iterable[int]) -> bool:
    """Whether a change to rights concerns ``path``."""
    if not entry.action.startswith(ABOUT_PARTS):
        return True  # changes of members, roles and quotas concern the whole space
    named = _NAMED.fullmatch(str(entry.detail))
    if path == "/" or named is None or int(named[1]) in numbers:
        return True
    return any(_names(named[2], each) for each in _way_to(path)) or named[2].startswith(f"{path}/")


def _way_to(path: str) -> Sequence[str]:
    """The path and all folders above it."""
    parts = [part for part in path.split("/") if part]
    return ["/", *("/".join(parts[:count]) for count in range(1, len(parts) + 1))]


def _names(text: str, path: str) -> bool:
    return text.startswith(path) and any(
        text[len(path) :].startswith(after) if after else text == path for after in _AFTER_PATH
    )


def _line(log: str, entry: LogEntry) -> Line:
    return Line(
        log,
        seconds_of(entry.at),
        entry.user,
        entry.device,
        entry.action,
        os.fsdecode(bytes.fromhex(entry.path_hex)) or entry.path,
        entry.detail if isinstance(entry.detail, str) else msgspec.json.encode(entry.detail).decode(),
        entry.seq,
        entry.hash,
    )
