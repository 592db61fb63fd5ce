"""The names in the deleted folders of one restore that their listings lack.

These are hard links of files that still exist elsewhere, and the names that were deleted *apart*: by another deletion
than their folder. The latter come back only on request. Otherwise they stay in the trash, and the user is told.
Short-lived ones always stay, because most are temporary files, and a lock that returns would stop its program.
"""

import itertools
from collections.abc import Callable, Iterable
from typing import Final

from cloudverge_client.history.restorejob import PATH_MAX, Job, Spared
from cloudverge_client.journal.merging.programfiles import LOGS, database_of
from cloudverge_client.metadata.loader import Loader
from cloudverge_client.operations.inodeview import InodeView
from cloudverge_client.operations.runner import Runner
from cloudverge_client.pacing import paced
from cloudverge_client.scratch import ScratchList, ScratchMap
from cloudverge_host.caps import cap
from cloudverge_protocol.byproducts import is_by_product
from cloudverge_protocol.ids import InodeId
from cloudverge_protocol.inodes import Inode
from cloudverge_protocol.messages.past import START, Cursor
from cloudverge_protocol.moments import DELETED, at_moment, moment_of

LOADED_AT_ONCE: Final = cap(500, tiny=3)


class DeletedTrees:
    """``links`` has the hard links by deleted folder, and ``spared`` and ``short_lived`` what stays in the trash.

    ``copies`` maps each source to the inode to which its names are linked. An existing file is entered as its own copy.
    """

    def __init__(
        self, runner: Runner, view: InodeView, loader: Loader, copies: ScratchMap[int, InodeId]
    ) -> None:
        self._runner, self._view, self._loader, self._copies = runner, view, loader, copies
        self.links = ScratchMap[int, dict[bytes, InodeId]]()
        self.spared, self.short_lived = ScratchList[Spared](), ScratchList[Spared]()
        # By deleted folder: the inode and the time of each name that was deleted apart, and whether it is short-lived.
        self._apart = ScratchMap[int, dict[bytes, tuple[InodeId, float, bool]]]()

    async def load(self, top: int) -> tuple[int, int]:
        """Read these names below a deleted folder. Returns the numbers of its names and of its lost files."""
        names = missing = 0
        after: Cursor | None = START
        while after is not None:
            reply = await self._loader.virtual.links_below(top, after)
            for parent, links in itertools.groupby(reply.links, lambda link: at_moment(link[0], DELETED)):
                found = {name: ino for _, name, ino in links}
                self.links[parent] = self.links.get(parent, {}) | found
                self._copies.update((ino, ino) for ino in found.values())
            for parent, rows in itertools.groupby(reply.apart, lambda each: at_moment(each[0], DELETED)):
                apart = {name: (ino, at_s, is_short) for _, name, ino, at_s, is_short in rows}
                self._apart[parent] = self._apart.get(parent, {}) | apart
            names, missing, after = names + reply.names, missing + reply.missing, reply.last
        return names, missing

    async def wanted_apart(
        self,
        job: Job,
        others: Iterable[tuple[bytes, int]],
        is_wanted: Callable[[int, bytes, int, float], bool],
    ) -> ScratchList[tuple[bytes, Inode]]:
        """The names that were deleted apart from the job's folder, as far as they come back. Notes the others.

        ``others`` has the other names that come back there. ``is_wanted`` gets the folder, the name, its inode and the
        time of its deletion. A log is not noted, because it follows its database.
        """
        apart, with_logs = self._apart.get(job.source, {}), self.databases_with_logs_apart(job.source)
        databases = with_logs.intersection(itertools.chain(apart, (name for name, _ in others)))
        wanted, found = dict[bytes, InodeId](), ScratchList[tuple[bytes, Inode]]()
        async for name, (ino, at_s, is_short_lived) in paced(apart.items()):
            path = job.path_below(name)
            if is_short_lived:
                if not is_by_product(name):
                    self.short_lived.append(Spared(path, at_s))
            elif is_wanted(job.source, name, ino, at_s):
                wanted[name] = ino
            elif not (name.endswith(LOGS) and database_of((job.source, name))[1] in databases):
                is_item = moment_of(ino) and len(path) <= PATH_MAX  # a longer path lacks its middle
                self.spared.append(Spared(path, at_s, ino if is_item else 0))
        for part in itertools.batched(wanted.items(), LOADED_AT_ONCE, strict=False):
            await self._loader.ahead_of_copying([ino for _, ino in part])
            async for name, ino in paced(part):
                row = await self._runner.retry(self._view.row, ino)
                if row.is_dir:
                    await self.load(ino)
                elif not moment_of(ino):
                    self._copies[ino] = ino  # it was a hard link of a file that exists
                found.append((name, row))
        return found

    def databases_with_logs_apart(self, folder: int) -> set[bytes]:
        """The names of the databases whose logs were deleted apart from this folder."""
        names = (name for name, (_, _, is_short) in self._apart.get(folder, {}).items() if not is_short)
        return {database_of((folder, name))[1] for name in names if name.endswith(LOGS)}
