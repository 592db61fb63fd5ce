"""Lists what keeps the disk space of deleted files in use, and releases the holds of backups, restores and devices.

A *hold* keeps chunks on the disks although no present file uses them. There are three kinds that the operator can
release, each at the price of some data:

- A backup hold. Monday's metadata backup names report.odt, but has no contents. If Ann deletes the file on Tuesday, its
  chunks must stay as long as that backup may be restored.
- The hold on lost changes. After a restore of Monday's backup, the chunks written since then are unknown to the
  database. They stay for a while, in case the operator restores a newer backup instead.
- A device hold. Bob's laptop is away, and its journal may refer to chunks that it has uploaded.

The metaserver obeys them: see its ``upkeep.backups`` and ``upkeep.lostchunks``.
"""

import time
from collections.abc import Collection
from dataclasses import dataclass
from typing import Final

import asyncpg

from cloudverge_embedded.backup.folders import backups_in, place_of
from cloudverge_embedded.settings import Settings
from cloudverge_host import strictpath
from cloudverge_host.clusterfolder import Folder
from cloudverge_protocol.errors import Code, Refused

LOST_CHANGES: Final = "lost-changes"
_RESTORED: Final = "restored "  # the beginning of the name of a restore's row
_MIB: Final = 1 << 20

# Lists the backup holds. The size of each is that of all unused bytes in the chunks that the backup knows, although
# other holds may keep the same bytes. ``kept_bytes`` drops as soon as pages are found to be unused, before they are
# freed, so it is ignored for a chunk that still has rows in ``unused_pages``.
# In ``meta.chunks``, state 1 is ``ChunkState.OPEN``, and 4 is ``ChunkState.DELETED``.
_HOLDS: Final = """
    select b.name, b.automatic, b.finished_at is not null, extract(epoch from meta.date_of(b.taken_at))::float8,
        extract(epoch from meta.date_of(least(b.keeps_until, '9000-01-01')))::float8, (
            select coalesce(sum(greatest(0, coalesce(
                case when not exists (select from meta.unused_pages u where u.chunk = c.chunk) then c.kept_bytes end,
                c.sealed_length, c.durable_length
            ) - c.live_bytes)), 0)::bigint from meta.chunks c
            where c.state <> 4 and (c.state = 1 or c.live_bytes > 0 or b.taken_at < c.idle_since + interval '1 min')
                and c.created_at < coalesce(b.finished_at, 'infinity')
        )
    from meta.backups b where b.keeps_until > clock_timestamp() and b.open_chunks is null order by b.taken_at
"""
_HAS_LOST: Final = "select exists (select from meta.lost_chunks where since > 'epoch')"
# State 4 is ``ChunkState.DELETED``.
_PAST_BYTES: Final = "select coalesce(sum(past_bytes), 0)::bigint from meta.chunks where state <> 4"
_OF_DEVICES: Final = "select * from meta.device_holds order by size_bytes desc, session"
# The lock of the space keeps the device from opening its session between the check of its absence and the change.
LOCK_SPACE: Final = """
    update meta.spaces set revision = revision + 1 where space = (select space from meta.sessions where session = $1)
"""
UNPIN: Final = """
    update meta.chunks c set pinned_by = null, idle_since = meta.clock_timestamp() from meta.device_holds h
    where h.session = $1 and c.space = h.space and c.session = h.session and c.pinned_by is not null returning c.chunk
"""
_RELEASE: Final = "update meta.backups set keeps_until = clock_timestamp() where name = $1"
# In ``meta.objects``, state 6 is ``ObjectState.DOOMED``.
_RELEASE_LOST: Final = """
    update meta.lost_chunks set since = 'epoch';
    update meta.objects o set due_at = clock_timestamp()
    where state = 6 and not exists (select from meta.chunks c where c.chunk = o.chunk);
    update meta.backups set keeps_until = clock_timestamp() where open_chunks is not null
"""


@dataclass(frozen=True, slots=True)
class Hold:
    """A hold that can be released.

    ``name`` is the argument for ``--release``. ``what`` describes the hold, and ``loss`` what its release gives up.
    ``session`` is the session of the absent device for a device hold, and otherwise 0.
    """

    name: str
    what: str
    loss: str
    session: int = 0


async def holds_in(connection: asyncpg.Connection, in_folder: Collection[str] = ()) -> list[Hold]:
    """The holds that can be released. ``in_folder``: the names of the backups in the folder of the daily ones."""
    holds = [_hold_of(row, in_folder) for row in await connection.fetch(_HOLDS)]
    if await connection.fetchval(_HAS_LOST):
        holds.append(
            Hold(
                LOST_CHANGES,
                "contents that were saved after the state that a restore or cv new-history returned to",
                "The contents of all changes that the restore has undone are deleted for good. If a "
                "newer metadata backup is restored later, the files with these contents cannot be read",
            )
        )
    return holds + [_hold_of_device(row) for row in await connection.fetch(_OF_DEVICES)]


def _hold_of(row: asyncpg.Record, in_folder: Collection[str]) -> Hold:
    name, is_automatic, is_finished, taken_s, until_s, size_bytes = row
    if name.startswith(_RESTORED):
        kind, needed_by = "restore or cv new-history", "a metadata backup from before that time"
    elif not is_finished:
        kind, needed_by = "backup that is running or has failed", "this backup, should it still finish,"
    else:
        manual = "manual backup" if name in in_folder else "manual backup in another folder, or off-site run"
        kind, needed_by = "daily backup" if is_automatic else manual, "this backup"
    size = f"up to {-(-size_bytes // _MIB)} MiB"
    end = f"until {_shown(until_s)}{', or until the disks are full' if is_automatic else ''}"
    return Hold(
        name,
        f"{kind}: {size}, {end}",
        f"The contents of files that were deleted or changed since {_shown(taken_s)} ({size} now) are deleted for "
        f"good, unless something else holds them. If {needed_by} is restored, these files cannot be read. An "
        "off-site run that still needs them ends as incomplete",
    )


def _hold_of_device(row: asyncpg.Record) -> Hold:
    device = f"the device '{row['device_name']}' of {row['user_name']} in space {row['space']}"
    size, since = f"about {-(-row['size_bytes'] // _MIB)} MiB", _shown(row["since_s"])
    return Hold(
        row["name"],
        f"unsent saves of {device}: {size}, away since {since} or earlier, until it mounts again or for a year",
        f"This gives up the saves that {device} has not finished sending ({size}). If the device returns, it sets "
        "them aside, with the bytes that it still has",
        row["session"],
    )


async def other_holds(connection: asyncpg.Connection) -> list[str]:
    """Descriptions of the other things that keep disk space in use, which ``--release`` cannot end."""
    past_bytes = await connection.fetchval(_PAST_BYTES)
    return [
        f"trash, earlier states and snapshots: {past_bytes // _MIB} MiB. In a mount, cv purge, cv snapshot and "
        "cv retention remove them",
        "uploads that devices have not committed yet: at the latest after 7 days of silence, they are listed as holds",
        "deleted spaces and users: for 7 days after their deletion",
    ]


def folder_holds(folder: Folder) -> list[str]:
    """The files in the cluster's folder that only the operator deletes."""
    found = [
        f"{path}: a replaced database. Delete it when you do not need it"
        for path in sorted(strictpath.glob(folder.postgres, "before-*"))
    ]
    if strictpath.exists(folder.reserve_file):
        size_mib = folder.reserve_file.stat().st_size // _MIB
        found.append(
            f"{folder.reserve_file}: {size_mib} MiB for a start on a full disk (cv up --use-reserve)"
        )
    return found


def names_in_folder(folder: Folder, settings: Settings) -> set[str]:
    """The names of the backups in the folder of the daily ones."""
    return {path.name for path in backups_in(place_of(folder, settings), settings.cluster)}


async def release_hold(connection: asyncpg.Connection, hold: Hold) -> None:
    """Let the metaserver free what only this hold keeps."""
    if hold.session:
        async with connection.transaction():
            await connection.execute(LOCK_SPACE, hold.session)
            if not await connection.fetch(UNPIN, hold.session):
                raise Refused(Code.NOT_FOUND, f"nothing was changed: the device of {hold.name} has returned")
    elif hold.name == LOST_CHANGES:
        await connection.execute(_RELEASE_LOST)
    else:
        await connection.execute(_RELEASE, hold.name)


def _shown(at_s: float) -> str:
    return time.strftime("%Y-%m-%d %H:%M", time.localtime(at_s))
