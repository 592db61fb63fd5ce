"""Small files in the data folder that must survive a crash."""

import os
from pathlib import Path
from typing import TypeVar

import msgspec

from cloudverge_protocol.errors import Code, Unavailable

T = TypeVar("T")


def load(path: Path, kind: type[T]) -> T | None:
    """The stored value; None if there is no such file. Raises Unavailable."""
    try:
        return msgspec.json.decode(path.read_bytes(), type=kind)
    except FileNotFoundError:
        return None
    except (OSError, msgspec.DecodeError) as error:
        raise Unavailable(Code.UNAVAILABLE, f"the web server cannot read {path}: {error}") from None


def save(path: Path, value: object) -> None:
    """Replace the file atomically and durably. Raises Unavailable."""
    scratch = path.with_name(f"{path.name}.new")
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        scratch.write_bytes(msgspec.json.encode(value))
        _sync(scratch)
        scratch.replace(path)
        _sync(path.parent)
    except OSError as error:
        raise Unavailable(Code.UNAVAILABLE, f"the web server cannot write {path}: {error.strerror}") from None


def _sync(path: Path) -> None:
    fd = os.open(path, os.O_RDONLY)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)
