"""Decides which part of a file a GET request gets: Range, If-Range, If-Match and If-None-Match of RFC 9110. Pure.

At most one range is served. Requests for several ranges and invalid ones get the whole file, as the RFC allows.
The ETags of files must be strong: they change with every change of the contents.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

_RANGE: Final = re.compile(r"bytes=\s*(\d{0,19})-(\d{0,19})\s*", re.IGNORECASE | re.ASCII)


@dataclass(frozen=True)
class Part:
    """The status of the answer, and the bytes [start, end) of the file (none with 304, 412 and 416)."""

    status: int
    start: int = 0
    end: int = 0


def etag_of(version: int) -> str:
    """The ETag of a file at this version."""
    return f'"{version}"'


def part_of(
    headers: Mapping[str, str], size: int, etag: str, *, for_apps: bool = False, date: str = ""
) -> Part:
    """The answer to a request with these headers (names in lower case) for a file of ``size`` bytes.

    ``for_apps``: see ``is_listed``. ``date``: the Last-Modified, if it proves that the file is unchanged.
    """
    if not is_listed(etag, headers.get("if-match", "*"), weak=for_apps, unquoted=for_apps):
        return Part(412)
    if is_listed(etag, headers.get("if-none-match", ""), weak=True, unquoted=for_apps):
        return Part(304)
    wanted = _RANGE.fullmatch(headers.get("range", ""))
    known = (etag, etag.strip('"') if for_apps else etag, date or etag)
    if wanted is None or headers.get("if-range", etag) not in known:
        return Part(200, 0, size)
    first, last = wanted.groups()
    if not first and not last:
        return Part(200, 0, size)
    if not first:
        start, end = max(0, size - int(last)), size
    else:
        start, end = int(first), min(size, int(last) + 1) if last else size
        if last and int(last) < start:
            return Part(200, 0, size)
    return Part(206, start, end) if start < end else Part(416)


def is_listed(etag: str, header: str, *, weak: bool, unquoted: bool = False) -> bool:
    """Whether If-Match or If-None-Match names this ETag.

    Apps send tags without quotes, and weak ones if a proxy has compressed the file.
    """
    names = (each.strip().removeprefix("W/" if weak else "") for each in header.split(","))
    return any(name in ("*", etag) or (unquoted and name == etag.strip('"')) for name in names)
