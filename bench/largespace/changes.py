"""Fills and changes the space as another device would, but without a mount. No running mount may have it open."""

import time
from collections.abc import Awaitable, Callable, Sequence

import trio
from fill_space import BATCH_ENTRIES, FILE, FILES_A_FOLDER, FOLDER, Filler, opened

from cloudverge_protocol.ids import ROOT_INODE
from cloudverge_protocol.operations import Create, Rename, Rmdir, Setattr, Truncate, Unlink
from largespace.cluster import USER, Cluster

AREAS, FOLDERS_A_PROJECT = 9, 10
FILES_A_PROJECT = FOLDERS_A_PROJECT * FILES_A_FOLDER
FILES_STEP = (AREAS + 1) * FILES_A_PROJECT  # the number of files must be a multiple of it
ENDINGS = ("jpg", "pdf", "txt", "dat")
_NAMES = """
    select d.parent, d.name, d.ino from meta.dentries top join meta.dentries d on (d.space, d.parent) = (top.space, top.ino)
    where top.parent = 1 and top.name = $1 order by d.ino
"""

Names = Sequence[tuple[int, bytes, int]]  # folder, name, inode


class Changer(Filler):
    """One session of the other device."""

    async def _queue(self, operation: object) -> None:
        if len(self._entries) >= BATCH_ENTRIES // 2:
            await self.ship()
        self._add(operation)

    async def _new_id(self) -> int:
        await self._session.ensure_ids(1)
        return self._session.take_id()

    async def fill(self, files: int) -> None:
        """A tenth of the files in /flat, and a tenth below each area of /top."""
        flat, top = [await self.create(ROOT_INODE, name, FOLDER) for name in ("flat", "top")]
        for number in range(files // 10):
            await self.create(flat, f"IMG_{number:06}.jpg", FILE)
        for a in range(AREAS):
            area = await self.create(top, f"area-{a}", FOLDER)
            for p in range(files // FILES_STEP):
                project = await self.create(area, f"project-{p}", FOLDER)
                for f in range(FOLDERS_A_PROJECT):
                    folder = await self.create(project, f"folder-{f}", FOLDER)
                    for n in range(FILES_A_FOLDER):
                        await self.create(folder, f"report {a}-{p}-{f}-{n}.{ENDINGS[n % 4]}", FILE)

    async def touch_and_rename(self, names: Names) -> None:
        """Every second file, and so the last one, gets the ending .new. The others get a new time."""
        for number, (parent, name, ino) in enumerate(names, len(names)):
            now_ns = time.time_ns()
            if number % 2:
                new, dentry = name + b".new", await self._new_id()
                await self._queue(Rename(parent, name, parent, new, ino, 0, 0, False, dentry, 0, now_ns))
            else:
                await self._queue(Setattr(ino, now_ns, mtime_ns=now_ns))

    async def remove_folder(self, folder: bytes, names: Names) -> None:
        """A top folder with these files."""
        for parent, name, ino in names:
            await self._queue(Unlink(parent, name, ino, False, time.time_ns(), True))
        await self._queue(Rmdir(ROOT_INODE, folder, names[0][0], False, time.time_ns(), True))

    async def add_holes(self, folder: str, count: int, size: int) -> None:
        """A top folder with files that consist of a hole."""
        parent = await self.create(ROOT_INODE, folder, FOLDER)
        for number in range(count):
            ino, dentry, now_ns = await self._new_id(), await self._new_id(), time.time_ns()
            await self._queue(Create(parent, b"clip-%d.bin" % number, ino, dentry, FILE, 0, 0, now_ns))
            await self._queue(Truncate(ino, size, now_ns))


def names_in(cluster: Cluster, folder: str) -> Names:
    """The contents of a top folder."""
    return [tuple(row) for row in cluster.sql(_NAMES, folder.encode())]


def change(cluster: Cluster, work: Callable[[Changer], Awaitable[None]]) -> None:
    """Commit what ``work`` does, and wait until the cluster is calm again."""

    async def run() -> None:
        async with opened(cluster.home, USER) as (meta, session, cluster_id, nursery):
            changer = Changer(meta, session)
            await changer.write_data(cluster_id, nursery)
            await work(changer)
            await changer.finish()

    trio.run(run)
    cluster.settle()
