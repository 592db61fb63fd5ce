"""Returns a stopped cluster, or an empty folder, to an off-site backup.

The contents come first, and the database last. So until the last step, an existing cluster can start as it was, and a
new one refuses to start: no client ever sees a name without its contents. An existing cluster also refuses to start
once ``filling`` has moved a replica aside because it differs from the backup: the database from before the restore
refers to that replica.
"""

import asyncio
import os
from collections.abc import Callable, Sequence
from contextlib import closing
from functools import partial
from pathlib import Path

from cloudverge_embedded.backup.folders import DUMP, restore_files
from cloudverge_embedded.backup.make import connected
from cloudverge_embedded.backup.restore import restore_database, settled
from cloudverge_embedded.disks import attach_disk
from cloudverge_embedded.settings import Wish
from cloudverge_host import strictpath
from cloudverge_host.clusterfolder import Folder, expanded
from cloudverge_host.files import write_atomically
from cloudverge_offsite.bucketcontents import BucketContents, bucket_files
from cloudverge_offsite.contents import Source
from cloudverge_offsite.filling import Filling
from cloudverge_offsite.needs import Needs
from cloudverge_offsite.progress import Progress
from cloudverge_offsite.record import Record
from cloudverge_offsite.tables import Dump
from cloudverge_protocol.ranges import Range


class Restore:
    """One restore of an off-site backup.

    ``source``: where the contents come from; None restores only the metadata. ``again``: the arguments of ``cv
    restore-backup`` that continue this restore after an interruption. ``complete_at_s``: the time of the backup, if it
    is complete. ``lacking``: the bytes that could not be restored, by chunk. ``replaced``: the folders to which
    replicas with other contents were moved.
    """

    def __init__(
        self, source: Source | None, disks: Sequence[Path], again: str, complete_at_s: float | None
    ) -> None:
        self._source, self._disks, self._again = source, disks, again
        self._complete_at_s = complete_at_s
        self.lacking: dict[int, list[Range]] = {}
        self.replaced: list[Path] = []

    def run(
        self, folder: Folder, backup: Path, wish: Wish, adjust: Callable[[str], None] = lambda dsn: None
    ) -> Path | None:
        """Write the contents, then call ``restore_database`` and return its result.

        ``backup`` is the metadata backup that was unpacked from the target.
        """
        note_unfinished = partial(write_atomically, folder.unfinished_restore, os.fsencode(self._again))
        if not strictpath.exists(folder.settings_file) or strictpath.exists(folder.unfinished_restore):
            note_unfinished()
        restore_files(folder, backup)
        for disk in self._disks:
            attach_disk(folder, expanded(disk).absolute())
        settings = settled(folder, wish)  # first, so that a wrong address fails before the long copying
        if self._source is None:
            return restore_database(folder, backup, wish, partial(self._adjust_all, None, adjust))
        files = bucket_files(folder.root)
        with Progress() as progress, closing(Needs(Dump(backup / DUMP))) as needs:
            buckets = BucketContents(files, settings.cluster, needs.identities.get) if files else None
            with closing(Filling(folder, settings, needs, self._source, buckets, note_unfinished)) as filling:
                filling.write(progress)
                self.lacking, self.replaced = filling.lacking, sorted(filling.replaced)
                progress.begin("restoring the database")
                return restore_database(folder, backup, wish, partial(self._adjust_all, filling, adjust))

    def _adjust_all(self, filling: Filling | None, then: Callable[[str], None], dsn: str) -> None:
        asyncio.run(self._adjust(dsn, filling))
        then(dsn)

    async def _adjust(self, dsn: str, filling: Filling | None) -> None:
        if filling is not None:
            await filling.write_rows(dsn)
        if self._complete_at_s is not None:
            async with connected(dsn) as connection:
                await Record(connection).restored(self._complete_at_s)
