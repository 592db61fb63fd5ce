"""Log files of the children: their size is limited, and error messages quote them.

Children write to their log file directly. So a log is rotated by copying and truncating it. Lines written in between
may be lost, but the children need no support for rotation.
"""

import contextlib
import json
import os
import shutil
from datetime import UTC, datetime
from pathlib import Path

LIMIT_BYTES = 8 << 20
TIGHT_BYTES = 256 << 20  # with less free space, logs must not take what the database needs
TIGHT_LIMIT_BYTES = 256 << 10
STDERR_FD = 2
_TAIL_BYTES = 16_384


def log_event(event: str, **facts: object) -> None:
    """Write a line of the supervisor's log. It is lost if the disk is full.

    structlog would load asyncio and ssl, for which the supervisor has no use.
    """
    line = {**facts, "event": event, "timestamp": f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%S.%fZ}"}
    with contextlib.suppress(OSError):
        os.write(STDERR_FD, json.dumps(line, default=repr).encode() + b"\n")


def turn_over(path: Path, limit_bytes: int = LIMIT_BYTES) -> bool:
    """Move the contents of a large log to ``NAME.log.1``; returns whether it was large enough.

    On a disk that is almost full, logs are kept short, and only their end is moved.
    """
    try:
        is_tight = shutil.disk_usage(path).free < TIGHT_BYTES
        size_bytes = path.stat().st_size
        if size_bytes <= (min(limit_bytes, TIGHT_LIMIT_BYTES) if is_tight else limit_bytes):
            return False
        older = path.with_name(f"{path.name}.1")
        with path.open("r+b") as file:
            if is_tight:
                file.seek(max(0, size_bytes - TIGHT_LIMIT_BYTES))
                end = file.read(TIGHT_LIMIT_BYTES)
                file.truncate(0)  # first, because this makes the room for the copy
                older.write_bytes(end)
            else:
                shutil.copyfile(path, older)
                file.truncate()
    except OSError:
        return False  # a full disk must not stop the supervisor
    return True


def tail(path: Path, lines: int = 15) -> str:
    """The last lines of a log, for an error message."""
    try:
        with path.open("rb") as file:
            file.seek(max(0, path.stat().st_size - _TAIL_BYTES))
            text = file.read().decode(errors="replace")
    except OSError:
        return ""
    return "\n".join(text.splitlines()[-lines:])
