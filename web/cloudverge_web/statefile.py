"""Small files in the data folder that must survive a crash."""

from pathlib import Path

import msgspec

from cloudverge_host.files import make_folder, write_atomically
from cloudverge_protocol.errors import Code, Unavailable


def load[T](path: Path, kind: type[T]) -> T | None:
    """The stored value; None if there is no such file. Raises Unavailable."""
    try:
        return msgspec.json.decode(path.read_bytes(), type=kind)
    except FileNotFoundError:
        return None
    except (OSError, msgspec.DecodeError) as error:
        raise Unavailable(Code.UNAVAILABLE, f"the web server cannot read {path}: {error}") from None


def save(path: Path, value: object) -> None:
    """Replace the file atomically and durably. Raises Unavailable."""
    try:
        make_folder(path.parent)
        write_atomically(path, msgspec.json.encode(value))
    except OSError as error:
        raise Unavailable(Code.UNAVAILABLE, f"the web server cannot write {path}: {error.strerror}") from None
