"""Finds the filesystems that are mounted inside a mount, in all mount namespaces.

The kernel detaches such an *inner mount* when it drops a cached name on the path to it. Programs then write into the
folder below, and their files go to the servers. No request tells a FUSE filesystem of inner mounts, so the mount reads
the mount tables just before it lets the kernel drop names.
"""

import os
import time
from collections.abc import Callable, Iterable
from typing import Final

from cloudverge_host.mounts import mounts_inside, own_table, tables_of_all_processes

REST: Final = 10  # after reading the tables of all processes, rest this many times as long as that took
REMEMBERED_MAX: Final = 1000


class InnerMounts:
    """``device`` returns MAJOR:MINOR of the mount. ``seen``: the paths of all inner mounts that were ever found.

    Paths begin at the root of the mount. No method accesses the mount itself.
    """

    def __init__(
        self,
        device: Callable[[], str],
        own: Callable[[], str] = own_table,
        others: Callable[[], Iterable[str]] = tables_of_all_processes,
    ) -> None:
        self._device, self._own, self._others = device, own, others
        self._elsewhere: set[str] = set()
        self._due_at = 0.0
        self.seen: set[str] = set()

    def find(self) -> set[str]:
        """The paths of the present inner mounts. Those of other namespaces may be a moment old."""
        device, began = self._device(), time.monotonic()
        try:
            if began >= self._due_at:
                self._elsewhere = {path for table in self._others() for path in mounts_inside(table, device)}
                self._due_at = began + (time.monotonic() - began) * (REST + 1)
            found = self._elsewhere | mounts_inside(self._own(), device)
        except OSError:  # for example, this process has no free file descriptor
            return set(self.seen)
        self.seen.update(sorted(found - self.seen)[: REMEMBERED_MAX - len(self.seen)])
        return found

    def may_lead_to_one(self, name: bytes) -> bool:
        """Whether the path of a present inner mount has a part with this name."""
        return any(name in os.fsencode(path).split(b"/") for path in self.find())
