"""Checks that the metadata does not contradict itself (``cv fsck``), while the cluster is running.

Each space is read in one database snapshot. Wrong counters, such as of links or used bytes, can be corrected. The check
notes by how much a counter is wrong. Commits only add to and subtract from counters, so that difference stays the same,
and is added later, under the space's lock. All other faults are reported only.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Any, Final, NamedTuple

import asyncpg
import structlog

from cloudverge_metaserver.chunks.counts import count_chunks
from cloudverge_metaserver.chunks.durability import ChunkState
from cloudverge_metaserver.chunks.servers import ServerRow, Servers
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.filetypes import FOLDER, TYPE_BITS
from cloudverge_metaserver.database.rows import Connection, unpack_extents
from cloudverge_metaserver.database.witnesses import rollback_problem
from cloudverge_metaserver.upkeep.allextents import all_extents
from cloudverge_metaserver.upkeep.checks.comparing import Comparing
from cloudverge_metaserver.upkeep.checks.fullread import FullRead, ReadProgress, copy_in_words
from cloudverge_metaserver.upkeep.checks.inventory import Inventory
from cloudverge_metaserver.upkeep.repairs.filehealth import FileHealth
from cloudverge_metaserver.upkeep.repairs.lostfiles import count_lost_in_history
from cloudverge_protocol.errors import CloudVergeError, Code, Unavailable
from cloudverge_protocol.ids import ChunkId, SpaceId

_log = structlog.get_logger("cloudverge.metaserver")

EXAMPLES: Final = 5  # of each kind of fault
SETTLED_WITHIN_S: Final = 15
QUERY_WITHIN_S: Final = 3600.0
DIFFERING: Final = "copies with different contents, which are kept"

# Undoes our usual restrictions of PostgreSQL's planner, because these statements read whole tables.
_PLANNER: Final = """
    set local enable_seqscan = on; set local enable_hashjoin = on; set local enable_mergejoin = on;
    set local enable_bitmapscan = on; set local enable_material = on; set local plan_cache_mode = force_custom_plan;
    set local statement_timeout = 0; set local work_mem = '64MB'
"""
# Each statement returns the inode, and a text if there is more to say.
_NAMES: Final = {
    "names without a file": f"""
        select d.parent, encode(d.name, 'escape') from meta.dentries d
        left join meta.inodes i on i.space = d.space and i.ino = d.ino and i.mode & {TYPE_BITS} = d.kind
        where d.space = $1 and i.ino is null
    """,  # noqa: S608
    "files without a name": """
        select i.ino, '' from meta.inodes i where i.space = $1 and i.ino <> 1
            and not exists (select from meta.dentries d where d.space = $1 and d.ino = i.ino)
            and not exists (select from meta.orphans o where o.space = $1 and o.ino = i.ino)
    """,
    "folders that cannot be reached": f"""
        with recursive reached as (
            select 1::bigint as ino union select d.ino from reached r
            join meta.dentries d on d.space = $1 and d.parent = r.ino and d.kind = {FOLDER}
        ) select i.ino, '' from meta.inodes i where i.space = $1 and i.mode & {TYPE_BITS} = {FOLDER} and i.nlink > 0
            and i.ino not in (select ino from reached)
    """,  # noqa: S608
}
_LINKS: Final = f"""
    select i.ino, i.nlink, i.entries, coalesce(n.names, 0) as names, coalesce(c.entries, 0) as held,
        coalesce(c.folders, 0) as folders, i.mode & {TYPE_BITS} = {FOLDER} as is_folder
    from meta.inodes i
    left join (select ino, count(*) as names from meta.dentries where space = $1 group by ino) n on n.ino = i.ino
    left join (
        select parent, count(*) as entries, count(*) filter (where kind = {FOLDER}) as folders
        from meta.dentries where space = $1 group by parent
    ) c on c.parent = i.ino
    where i.space = $1 and i.nlink > 0 and case when i.mode & {TYPE_BITS} = {FOLDER}
        then i.nlink <> 2 + coalesce(c.folders, 0) or i.entries <> coalesce(c.entries, 0)
        else i.nlink <> coalesce(n.names, 0) end
"""  # noqa: S608
_SPACE: Final = """
    select s.used_bytes, s.used_inodes, (select count(*) from meta.inodes where space = $1) as inodes
    from meta.spaces s where s.space = $1
"""
_CHUNKS: Final = f"""
    select chunk, state, live_bytes, past_bytes,
        coalesce(sealed_length, greatest(durable_length, committed_end)) as length
    from meta.chunks where space + 0 = $1 and state <> {ChunkState.DELETED}
"""  # noqa: S608
_DAMAGED: Final = (
    f"select chunk from meta.chunks where state = {ChunkState.DAMAGED} and live_bytes > 0 order by chunk"  # noqa: S608
)
_DIFFERING: Final = f"""
    select d.chunk, d.server, count(*) over () as number,
        coalesce((select bucket from meta.objects o where o.chunk = d.chunk and d.server = 0), '') as bucket,
        (select concat_ws(' at ', nullif(folder, ''), host) from meta.servers s where s.server = d.server) as place
    from meta.differing_copies d join meta.chunks c on c.chunk = d.chunk and c.state <> {ChunkState.DELETED}
    order by d.chunk, d.server limit $1
"""  # noqa: S608
_MEND_LINKS: Final = """
    update meta.inodes i set nlink = i.nlink + k.nlink, entries = i.entries + k.entries
    from unnest($2::bigint[], $3::bigint[], $4::bigint[]) k(ino, nlink, entries)
    where i.space = $1 and i.ino = k.ino
"""
_MEND_LIVE: Final = """
    update meta.chunks c set live_bytes = c.live_bytes + k.live, past_bytes = c.past_bytes + k.past,
        idle_since = clock_timestamp()
    from unnest($2::bigint[], $3::bigint[], $4::bigint[]) k(chunk, live, past) where c.space = $1 and c.chunk = k.chunk
"""
_MEND_USE: Final = """
    update meta.spaces set used_bytes = used_bytes + $2, used_inodes = used_inodes + $3 where space = $1
"""


CheckLog = Callable[[SpaceId], Awaitable[bool]]


class Finding(NamedTuple):
    """One kind of fault in a space, and how often it was found. ``examples``: inodes, chunks or names."""

    space: SpaceId
    fault: str
    number: int
    examples: tuple[str, ...]
    corrected: bool = False


@dataclass
class Progress:
    """The state of a check.

    ``spaces``: how many are still to be checked. ``reading``: None if the check reads no file contents.
    """

    repairs: bool
    spaces: int = 0
    checked_files: int = 0
    is_running: bool = True
    trouble: str = ""
    findings: list[Finding] = field(default_factory=list)
    unreadable_files: int = 0
    reading: ReadProgress | None = None
    rollback: str = ""
    lost_in_history: int = 0  # chunks with lost blocks that only the history may need


class Consistency:
    """Runs one check at a time, in the background."""

    def __init__(
        self,
        database: Database,
        inventory: Inventory,
        is_log_whole: CheckLog,
        servers: Servers | None = None,
        health: FileHealth | None = None,
        comparing: Comparing | None = None,
        full_read: FullRead | None = None,
    ) -> None:
        self._comparing, self._full_read = comparing, full_read
        self._servers, self._health = servers, health
        self._database, self._inventory, self._is_log_whole = database, inventory, is_log_whole
        self._task: asyncio.Task[None] | None = None
        self.progress: Progress | None = None

    def start(self, *, repairs: bool, reads_data: bool = False) -> Progress:
        """Start a check, or return the progress of the one that is running."""
        if self.progress is None or not self.progress.is_running:
            self.progress = Progress(repairs, reading=ReadProgress() if reads_data else None)
            self._task = asyncio.create_task(self._run(self.progress))
        return self.progress

    async def _run(self, progress: Progress) -> None:
        try:
            async with self._database.connection() as connection:
                rows = await connection.fetch("select space from meta.spaces order by space")
            progress.spaces = len(rows)
            for row in rows:
                await self.check(SpaceId(row["space"]), progress)
                progress.spaces -= 1
            await self._check_contents(progress)
            await self._check_files([SpaceId(row["space"]) for row in rows], progress)
            await self._check_copies(progress)
        except CloudVergeError as error:
            progress.trouble = error.message
        except Exception as error:
            _log.exception("a check failed")
            progress.trouble = f"the metaserver failed on this: {error}"
        finally:
            progress.is_running = False

    async def check(self, space: SpaceId, progress: Progress) -> None:
        """Check one space, and correct its wrong counters if ``progress.repairs`` is set."""
        async with self._database.snapshot() as connection:
            await connection.execute(_PLANNER)
            found = await _Snapshot(connection, space).check()
        progress.checked_files += found.files
        if progress.repairs and found.is_mendable:
            async with self._database.on_space(space) as connection:
                await found.mend(connection)
        if not await self._is_log_whole(space):
            progress.findings.append(Finding(space, "changed or missing lines in the log", 1, ()))
        for fault, examples in found.faults.items():
            corrected = progress.repairs and fault in found.counted
            shown = tuple(examples[:EXAMPLES])
            progress.findings.append(Finding(space, fault, len(examples), shown, corrected))

    async def _known_servers(self) -> list[ServerRow]:
        """After a start, wait until each server has reported or is silent."""
        for _ in range(SETTLED_WITHIN_S):
            servers = await self._servers.with_gateways() if self._servers else []
            if all(row.is_known for row in servers):
                return servers
            await asyncio.sleep(1)
        raise Unavailable(Code.UNAVAILABLE, "it is not known yet which storage servers run: try again")

    async def _check_contents(self, progress: Progress) -> None:
        """Compare the copies that have no digest yet, read all copies if that was asked for, and report
        differing ones.
        """
        await self._known_servers()
        if self._comparing is not None:
            await self._comparing.catch_up()
        if self._full_read is not None and progress.reading is not None:
            await self._full_read.run(progress.reading)
            for fault, found in progress.reading.faults.items():
                progress.findings.append(Finding(SpaceId(0), fault, found.number, tuple(found.examples)))
        async with self._database.connection() as connection:
            progress.rollback = await rollback_problem(connection)
            rows = await connection.fetch(_DIFFERING, EXAMPLES)
        if rows:
            shown = tuple(
                copy_in_words(row["chunk"], row["server"], row["bucket"], row["place"]) for row in rows
            )
            progress.findings.append(Finding(SpaceId(0), DIFFERING, rows[0]["number"], shown))

    async def _check_files(self, spaces: list[SpaceId], progress: Progress) -> None:
        """Count the files that cannot be read now."""
        if self._health is None:
            return
        servers = await self._known_servers()
        away = {row.state.server for row in servers if row.state.silent}
        for space in spaces:
            files = sorted(await self._health.unreadable_files(space, away))
            progress.unreadable_files += len(files)
            if files:
                shown = tuple(map(str, files[:EXAMPLES]))
                progress.findings.append(Finding(space, "files that cannot be read", len(files), shown))
        # Report servers that send heartbeats but have failed to answer. Unlike those of silent servers, their copies
        # are not counted as missing below.
        if failed := [row.label for row in servers if row.state.server in away and not row.state.silent]:
            fault = "storage servers that do not answer"
            if any(row.bucket for row in servers if row.label in failed):
                fault += ", or gateways whose bucket does not (cv nodes says why)"
            progress.findings.append(Finding(SpaceId(0), fault, len(failed), tuple(failed[:EXAMPLES])))

    async def _check_copies(self, progress: Progress) -> None:
        """Ask the chunkservers for all copies that they should have. The job ``repair`` replaces missing ones."""
        while await self._inventory.run():
            pass
        # Just after a start, a chunk can be DAMAGED only because its seal has not been retried yet.
        for waited_s in range(SETTLED_WITHIN_S + 1):
            async with self._database.connection() as connection:
                damaged = [row["chunk"] for row in await connection.fetch(_DAMAGED)]
            if not damaged or waited_s == SETTLED_WITHIN_S:
                break
            await asyncio.sleep(1)
        if damaged:
            shown = tuple(map(str, damaged[:EXAMPLES]))
            progress.findings.append(
                Finding(SpaceId(0), "chunks without a complete copy", len(damaged), shown)
            )
        progress.lost_in_history = await count_lost_in_history(self._database)
        counts = await count_chunks(self._database)
        for fault, count in (
            ("chunks that no running storage server has in full", counts.unavailable),
            ("chunks with too few copies, which are being repaired", counts.incomplete - counts.unavailable),
        ):
            if count > 0:
                progress.findings.append(Finding(SpaceId(0), fault, count, ()))


@dataclass
class _Found:
    """The faults of a space, and by how much its counters are wrong."""

    space: SpaceId
    files: int = 0
    faults: dict[str, list[str]] = field(default_factory=dict)
    counted: set[str] = field(default_factory=set)  # the faults that ``mend`` corrects
    links: list[tuple[int, int, int]] = field(default_factory=list)
    live: list[tuple[int, int, int]] = field(default_factory=list)  # chunk, live_bytes, past_bytes
    used_bytes: int = 0
    used_inodes: int = 0

    @property
    def is_mendable(self) -> bool:
        return bool(self.counted)

    def add(self, fault: str, examples: Iterable[object], *, counted: bool = False) -> None:
        """Note a fault, unless there are no examples."""
        if told := [str(example) for example in examples]:
            self.faults.setdefault(fault, []).extend(told)
            self.counted |= {fault} if counted else set()

    async def mend(self, connection: Connection) -> None:
        """Correct the wrong counters. The caller must hold the space's lock."""
        if self.links:
            columns = [list(column) for column in zip(*self.links, strict=True)]
            await connection.execute(_MEND_LINKS, self.space, *columns)
        if self.live:
            columns = [list(column) for column in zip(*self.live, strict=True)]
            await connection.execute(_MEND_LIVE, self.space, *columns)
        await connection.execute(_MEND_USE, self.space, self.used_bytes, self.used_inodes)


class _Snapshot:
    """Checks one space, through a connection that sees a single database snapshot."""

    def __init__(self, connection: Connection, space: SpaceId) -> None:
        self._connection, self._found = connection, _Found(space)

    async def _fetch(self, query: str, *arguments: Any) -> list[asyncpg.Record]:  # noqa: ANN401
        return await self._connection.fetch(query, self._found.space, *arguments, timeout=QUERY_WITHIN_S)

    async def check(self) -> _Found:
        await self._check_names()
        await self._check_contents()
        return self._found

    async def _check_names(self) -> None:
        for fault, query in _NAMES.items():
            self._found.add(fault, (" ".join(map(str, row)).strip() for row in await self._fetch(query)))
        rows = await self._fetch(_LINKS)
        self._found.add(
            "files and folders with a wrong number of names", (row["ino"] for row in rows), counted=True
        )
        for row in rows:
            nlink = 2 + row["folders"] if row["is_folder"] else row["names"]
            entries = row["held"] if row["is_folder"] else 0
            self._found.links.append((row["ino"], nlink - row["nlink"], entries - row["entries"]))

    async def _check_contents(self) -> None:
        """Compare the extents of all files with the chunks."""
        found = self._found
        (space,) = await self._fetch(_SPACE)
        chunks = {row["chunk"]: row for row in await self._fetch(_CHUNKS)}
        lengths = {chunk: row["length"] for chunk, row in chunks.items()}
        live, past, lost, mixed = Counter[ChunkId](), Counter[ChunkId](), set[int](), set[int]()
        for counted in (live, past):
            async for rows in all_extents(self._connection, found.space, 1.0, of_past=counted is past):
                await asyncio.to_thread(_note_extents, rows, lengths, counted, lost, mixed)
        found.add("files whose contents are in no chunk", sorted(lost))
        found.add("files with overlapping contents", sorted(mixed))
        for chunk, row in chunks.items():
            change = live[chunk] + past[chunk] - row["live_bytes"], past[chunk] - row["past_bytes"]
            if any(change):
                found.live.append((chunk, *change))
        wrong_chunks = (chunk for chunk, _, _ in found.live)
        found.add("chunks with a wrong number of bytes in use", wrong_chunks, counted=True)
        found.files = space["inodes"]
        found.used_inodes = space["inodes"] - space["used_inodes"]
        found.used_bytes = live.total() - space["used_bytes"]
        differences = {"files": found.used_inodes, "bytes": found.used_bytes}
        wrong = [f"{by:+d} {name}" for name, by in differences.items() if by]
        found.add("wrong numbers for the quota", wrong, counted=True)


def _note_extents(
    rows: Iterable[asyncpg.Record],
    lengths: dict[int, int],
    live: Counter[ChunkId],
    lost: set[int],
    mixed: set[int],
) -> None:
    """Count the bytes in use of each chunk.

    ``lost`` gets the files with an extent that is in no chunk, and ``mixed`` those with overlapping extents.
    """
    for row in rows:
        extents = unpack_extents(row["packed"])
        for extent in extents:
            live[extent.chunk] += extent.length
            if extent.chunk_offset + extent.length > lengths.get(extent.chunk, -1):
                lost.add(row["ino"])
        if any(before.offset + before.length > after.offset for before, after in pairwise(extents)):
            mixed.add(row["ino"])
