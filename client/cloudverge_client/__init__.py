"""The client of a cluster: names and file contents of a space, with a journal and caches. It needs no FUSE.

Programs import ``connect``, ``open_space`` and the other names of ``__all__`` from here: see docs/API.md. They are
loaded at their first use, because commands that need no engine import this package, too.

Reading order, from the user to the servers: fsspec, api, space, history, otherdevices, pins, operations, journal,
metadata, filedata, account, servers. ``words`` has texts for people. ``tasks``, ``waiting``, ``status``,
``localdisk``, ``pacing``, ``progress`` and ``scratch`` are for all. The invariants are in client/README.md.
"""

import importlib
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from cloudverge_client.api.asyncspace import Space, Stat
    from cloudverge_client.api.blocking import BlockingSpace, connect, list_spaces
    from cloudverge_client.api.opening import open_space
    from cloudverge_client.api.streams import Reader, Writer

__all__ = ["BlockingSpace", "Reader", "Space", "Stat", "Writer", "connect", "list_spaces", "open_space"]


def __getattr__(name: str) -> object:
    if name in __all__:
        for module in ("streams", "asyncspace", "opening", "blocking"):
            found = getattr(importlib.import_module(f"{__name__}.api.{module}"), name, None)
            if found is not None:
                return found
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
