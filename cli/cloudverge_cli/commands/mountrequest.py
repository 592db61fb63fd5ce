"""What a user asks ``cvmount`` to mount, from its command line or from fstab."""

from dataclasses import dataclass
from pathlib import Path

from cloudverge_protocol.errors import Code, Refused


@dataclass(frozen=True)
class MountRequest:
    """A command line of ``cvmount``. Options of ``-o`` may name the rest, for fstab."""

    mountpoint: Path
    cluster: Path | None = None
    server: str = ""
    metaserver: str = ""
    ca: Path | None = None
    user: str = ""
    space: str = ""
    grant: int | str | None = None  # a number or a name
    token_file: Path | None = None
    cache_dir: Path | None = None
    foreground: bool = False
    options: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        _only_one(("--cluster", self.cluster), ("--server", self.server))
        _only_one(("--space", self.space), ("--grant", self.grant), ("--token-file", self.token_file))


def _only_one(*options: tuple[str, object]) -> None:
    given = [name for name, value in options if value]
    if len(given) > 1:
        raise Refused(Code.INVALID, f"{' and '.join(given)} cannot be used together: choose one")
