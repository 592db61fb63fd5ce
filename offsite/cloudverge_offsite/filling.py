"""Writes the contents of a backup to the disks of a stopped cluster, and records the replicas in its restored database.

The disks need not be empty: the restore may have been interrupted before, or only the database may be lost. Suppose
that the backup needs a chunk of report.odt, and a disk has a replica with that id. There are three cases:

- The replica has the needed bytes. It is verified and stays.
- It lacks some of them. It is written again with the needed bytes. It also keeps all bytes that it had, because a
  database that is newer than the backup may refer to them.
- It has other contents, because the id was used again after a rollback. It moves to the folder ``replaced``, and the
  backup's bytes take its place.

If the contents do not fit on the disks, those that a bucket of the cluster still has are verified, and left there.
"""

import secrets
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing
from itertools import chain
from pathlib import Path
from typing import Final, NamedTuple

import asyncpg

from cloudverge_chunkserver.capacity import Capacity
from cloudverge_chunkserver.chunks import SealedChunk
from cloudverge_chunkserver.datafolder import Home
from cloudverge_chunkserver.posixdisk import PosixDisk
from cloudverge_client.words.pendingwork import size_in_words
from cloudverge_embedded.backup.make import connected
from cloudverge_embedded.settings import Settings, chunkserver_names
from cloudverge_host.clusterfolder import Folder
from cloudverge_host.datadisks import lacks_disk
from cloudverge_metaserver.chunks.durability import ChunkState, ReplicaState
from cloudverge_metaserver.chunks.objects import ObjectState
from cloudverge_offsite.bucketcontents import BucketContents, Held, Sources
from cloudverge_offsite.chunkfiles import REPLACED, Replica, write_replicas
from cloudverge_offsite.comparing import Image, proves
from cloudverge_offsite.contents import Parts, Source, in_threads
from cloudverge_offsite.needs import Need, Needs
from cloudverge_offsite.progress import Progress
from cloudverge_protocol.digests import differ
from cloudverge_protocol.errors import Code, NoRoom
from cloudverge_protocol.ids import CHUNK_BYTES
from cloudverge_protocol.ranges import Range, common, size_of, without
from cloudverge_protocol.sidecar import Header
from cloudverge_wire.clusterid import raised
from cloudverge_wire.handover import OF_CHUNKSERVER, take_back

# Disk space that a replica needs beyond its bytes: its table of checksums, and partly used pages.
OVERHEAD_BYTES: Final = 16 * 1024
DESCRIPTORS: Final = 32  # file descriptors that each disk may keep open

_TABLES: Final = f"""
    create temp table own (position integer, server bigint) on commit drop;
    create temp table placed (chunk bigint, position integer, is_whole boolean) on commit drop;
    create temp table held (chunk bigint primary key, bucket text, size_bytes bigint) on commit drop;
    select setval('meta.server_ids', {raised("last_value")}) from meta.server_ids;
"""  # noqa: S608  # our own text
# A new data folder takes over the server id of a lost data folder with the same name. The rows of the lost folder's
# replicas are deleted.
_REPLACE: Final = """
    with lost as (
        update meta.servers set uuid = $1, draining = false where server = (
            select max(server) from meta.servers where node = '' and folder = $2 and uuid <> all($3::text[])
        ) and not exists (select from meta.servers where uuid = $1) returning server
    ) delete from meta.replicas where server in (select server from lost)
"""
_SERVER: Final = """
    with found as (
        insert into meta.servers (uuid, receipt_key, host, frame_port, http_url, folder)
        values ($2, $3, $4, $5, $6, $7)
        on conflict (uuid) do update set removed_at = null, receipt_key = $3, host = $4, frame_port = $5
        returning server
    ) insert into own select $1::integer, server from found
"""
# Servers on other machines are recorded as removed, and register again by themselves if they still exist. Until then
# nothing is sent to them, so a trial restore cannot harm the real cluster. Their replicas may have been cleaned since
# the backup, so they count as bad until repair has compared them. If the restore lacks bytes of a chunk, the rows of
# such replicas are deleted instead, so that repair never deletes what may be the only copy of those bytes.
_ROWS: Final = f"""
    create index on placed (chunk); analyze placed;
    with lost as (
        delete from meta.servers where node = '' and folder <> '' and server not in (select server from own)
        returning server
    ) delete from meta.replicas where server in (select server from lost);
    update meta.servers set removed_at = now() where removed_at is null and server not in (select server from own);

    delete from meta.objects where chunk in (select chunk from placed where is_whole union all select chunk from held);
    delete from meta.replicas where chunk in (select chunk from held) and server not in (select server from own);
    insert into meta.buckets (bucket) select distinct bucket from held on conflict do nothing;
    insert into meta.objects (chunk, bucket, state, size_bytes, verified_at)
    select chunk, bucket, {ObjectState.STORED}, size_bytes, now() from held;
    update meta.objects o set state = {ObjectState.STORED}, due_at = now()
        where state in ({ObjectState.STORED}, {ObjectState.RETURNING}) and (
        chunk in (select chunk from placed) or exists (select from meta.replicas r where r.chunk = o.chunk)
    );

    with gone as (
        update meta.chunks c set state = {ChunkState.DELETED}, pinned_by = null, sealing = false, idle_since = now()
        where not exists (select from meta.objects o where o.chunk = c.chunk and o.state = {ObjectState.STORED})
        and state <> {ChunkState.DELETED} and not exists (select from placed p where p.chunk = c.chunk) and not exists (
            select from meta.replicas r join own o on o.server = r.server where r.chunk = c.chunk
        ) returning chunk
    ) delete from meta.replicas where chunk in (select chunk from gone);

    delete from meta.replicas r using placed p
    where p.chunk = r.chunk and (not p.is_whole or r.server in (select server from own));
    update meta.replicas set state = {ReplicaState.BAD}, changed_at = now()
        where state <> {ReplicaState.DOOMED} and chunk in (select chunk from placed);
    insert into meta.replicas (chunk, server, state, position)
    select p.chunk, o.server, {ReplicaState.GOOD}, o.position from placed p join own o using (position);

    update meta.chunks set state = {ChunkState.SEALED}, epoch = epoch + (state <> {ChunkState.SEALED})::integer,
        sealing = false, pinned_by = null,
        sealed_length = coalesce(sealed_length, committed_end), durable_length = coalesce(sealed_length, committed_end),
        kept_bytes = coalesce(kept_bytes, sealed_length, committed_end), sealed_at = coalesce(sealed_at, now())
    where chunk in (select chunk from placed union all select chunk from held);
"""  # noqa: S608  # our own text


class Store(NamedTuple):
    """The data folder of one chunkserver of this machine."""

    name: str
    home: Home
    disk: PosixDisk


def choose(
    held: Mapping[int, int], devices: Sequence[str], free: dict[str, int], size: int, copies: int, turn: int
) -> list[int] | None:
    """Choose the stores for a chunk's replicas, on as many disks as possible. Returns None if free space is lacking.

    A store is a data folder, given by its index. Several stores can be on one disk.

    - ``held``: the stores that already have some of the chunk, with the disk space that each still needs for it.
    - ``devices``: the disk of each store.
    - ``free``: the free bytes of each disk. This function subtracts what the chosen stores need.
    - ``turn``: a number that rises with each chunk, so that equally good stores are chosen in turn.
    """
    chosen = list(held)
    for store, needed in held.items():
        free[devices[store]] -= needed
    while len(chosen) < min(copies, len(devices)):
        used = {devices[store] for store in chosen}
        others = [(turn + store) % len(devices) for store in range(len(devices))]
        roomy = [store for store in others if store not in chosen and free[devices[store]] >= size]
        if not roomy:
            return None
        chosen.append(max(roomy, key=lambda store: (devices[store] not in used, free[devices[store]])))
        free[devices[chosen[-1]]] -= size
    return chosen


class Filling:
    """Fills the disks for one restore: call ``write``, then ``write_rows``.

    ``lacking``: the bytes that neither the backup, the buckets nor the disks had, by chunk. ``replaced``: the folders
    to which replicas with other contents than the backup's were moved. ``before_replacing`` is called before the first
    such move. The database from before the restore refers to that replica, so the caller must prevent a start with that
    database.
    """

    def __init__(
        self,
        folder: Folder,
        settings: Settings,
        needs: Needs,
        backup: Source,
        buckets: BucketContents | None,
        before_replacing: Callable[[], None],
    ) -> None:
        self._settings, self._needs, self._backup, self._buckets = settings, needs, backup, buckets
        self._source = Sources([backup, buckets]) if buckets else backup
        self._before_replacing, self._replacing = before_replacing, threading.Lock()
        self._began = f"{time.strftime('%Y-%m-%d_%H%M%S')}-{secrets.token_hex(2)}"
        self.replaced: set[Path] = set()
        self._stack, self._stores = ExitStack(), list[Store]()
        self._placed: list[tuple[int, int]] = []
        self._held: dict[int, Held] = {}  # the chunks that stay in a bucket
        self.lacking: dict[int, list[Range]] = {}
        for name in chunkserver_names(settings):
            path = folder.home_of(name)
            if not lacks_disk(path):
                take_back(path, OF_CHUNKSERVER)
                home = self._stack.enter_context(closing(Home(path)))
                disk = self._stack.enter_context(closing(PosixDisk(path, DESCRIPTORS)))
                self._stores.append(Store(name, home, disk))

    def close(self) -> None:
        """Unlock the data folders."""
        self._stack.close()

    def write(self, progress: Progress) -> None:
        """Write all copies if they fit, else one copy of each chunk.

        If even that does not fit, raise NoRoom before anything is written.
        """
        free = {
            room.disk: Capacity(0).free_bytes(room, 0) for room in (each.disk.room() for each in self._stores)
        }
        if (buckets := self._buckets) and not self._fits(len(self._stores), free):
            self._leave_in(buckets, progress)
        size = sum(size_of(need.ranges) for need in self._needs if need.chunk not in self._held)
        most = next((most for most in (len(self._stores), 1) if self._fits(most, free)), 0)
        if not most:
            raise NoRoom(
                Code.NO_SPACE,
                f"this backup has {size_in_words(size)} of contents, and the cluster's disks have "
                f"{size_in_words(sum(free.values()))} free: free some space, or add disks with --disk DIR"
                + "".join(f". Also, {fault}" for fault in (buckets.faults[:1] if buckets else ())),
            )
        progress.begin("restoring contents", size)
        for need, stores, lacking in in_threads(self._restore, self._plan(most, free)):
            progress.add(size_of(need.ranges))
            self._placed += [(need.chunk, store) for store in stores]
            if lacking:
                self.lacking[need.chunk] = lacking

    def _fits(self, most: int, free: dict[str, int]) -> bool:
        return all(stores for _, stores in self._plan(most, free))

    def _leave_in(self, buckets: BucketContents, progress: Progress) -> None:
        def find(need: Need) -> tuple[Need, Held | None]:
            return need, buckets.find(need.chunk, need.length, need.ranges, self._backup)

        progress.begin("verifying the contents in buckets", sum(size_of(need.ranges) for need in self._needs))
        for need, held in in_threads(find, self._needs):
            progress.add(size_of(need.ranges))
            if held is not None:
                self._held[need.chunk] = held

    def _plan(self, most: int, free: dict[str, int]) -> Iterator[tuple[Need, list[int]]]:
        free, devices = dict(free), [store.disk.room().disk for store in self._stores]
        for turn, need in enumerate(need for need in self._needs if need.chunk not in self._held):
            size, replicas = size_of(need.ranges) + OVERHEAD_BYTES, self._replicas(need, range(len(devices)))
            held = {
                at: 0 if each.claims(need.ranges) else size for at, each in replicas.items() if each.exists
            }
            yield need, choose(held, devices, free, size, min(most, need.copies), turn) or []

    def _replicas(self, need: Need, stores: Sequence[int]) -> dict[int, Replica]:
        return {at: Replica(self._stores[at].home.folder, need.chunk) for at in stores}

    def _move_others_away(self, need: Need, stores: list[int]) -> None:
        expected, in_backup = need.identity.digest, None
        for at, replica in self._replicas(need, stores).items():
            found = replica.digest(expected)
            if found is None or proves(expected, found, need.ranges):
                continue
            if not differ(expected, found):
                in_backup = in_backup or Image(self._backup.read(need.chunk, need.ranges))
                if not in_backup.contradicts(replica.read(need.ranges)):
                    continue
            with self._replacing:
                if not self.replaced:
                    self._before_replacing()
                self.replaced.add(place := self._stores[at].home.folder / REPLACED / self._began)
            replica.move_to(place)

    def _restore(self, planned: tuple[Need, list[int]]) -> tuple[Need, list[int], list[Range]]:
        need, stores = planned
        self._move_others_away(need, stores)
        replicas = self._replicas(need, stores)
        lacks = {at: replica.lacks(need.ranges) for at, replica in replicas.items()}
        todo = [
            at
            for at, each in replicas.items()
            if lacks[at] or not isinstance(each.held, SealedChunk) or each.held.length < need.length
        ]
        if not todo:
            return need, stores, []
        known = [each.held for each in replicas.values() if each.held is not None]
        length = max([need.length, *(each.length for each in known)])
        epoch = max([need.epoch, *(each.header.epoch for each in known)])
        wanted = need.ranges
        for lacking in lacks.values():
            wanted = common(wanted, lacking)
        parts: Parts = chain(
            *(each.read([(0, length)]) for each in replicas.values()), self._source.read(need.chunk, wanted)
        )
        header = Header(need.chunk, need.space, epoch, CHUNK_BYTES)
        written = write_replicas([self._stores[at].disk for at in todo], header, length, parts)
        return need, stores, without(need.used, written)

    async def write_rows(self, dsn: str) -> None:
        """Make the restored database agree with the disks, in one transaction."""
        async with connected(dsn) as connection, connection.transaction():
            await connection.execute(_TABLES)
            for position, store in enumerate(self._stores):
                await self._add_server(connection, position, store)
            rows = ((chunk, position, chunk not in self.lacking) for chunk, position in self._placed)
            await connection.copy_records_to_table("placed", records=rows)
            held = ((chunk, *each) for chunk, each in self._held.items())
            await connection.copy_records_to_table("held", records=held)
            await connection.execute(_ROWS)

    async def _add_server(self, connection: asyncpg.Connection, position: int, store: Store) -> None:
        settings, name = self._settings, store.name
        address = settings.host, settings.ports[f"{name}.frames"], settings.url(name)
        await connection.execute(_REPLACE, store.home.uuid, name, [each.home.uuid for each in self._stores])
        await connection.execute(_SERVER, position, store.home.uuid, store.home.receipt_key, *address, name)
