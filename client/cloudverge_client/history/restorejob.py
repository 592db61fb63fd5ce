"""The unit of work of a restore."""

from typing import NamedTuple


class Job(NamedTuple):
    """Put ``source`` at a name. Without a name, it is a folder that ``parent`` shall equal."""

    source: int
    parent: int
    name: bytes
    path: str
