"""Records which history was deleted early, and tells users and operators about it (I33).

*Early* means before its retention has ended, because the disks were full or it took too much of the quota. The
transaction that deletes history also writes its record, so no crash can make a deletion silent. The warnings and the
operator's setting are in the database, too, because only one metaserver runs the job that decides what to delete
(``thinning``), and all of them answer ``cv status``.
"""

import time
from enum import Enum, StrEnum, auto
from typing import Final, NamedTuple

from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.rows import Connection
from cloudverge_protocol.ids import SpaceId
from cloudverge_protocol.plurals import count_in_words

SHOWN_DAYS: Final = 3  # after the last deletion, so that a weekend cannot hide one
AT_RISK: Final = (
    "the disks are almost full, so the trash and earlier versions will soon be deleted early: "
    "free some disk space, or add a disk with cv add-disk on the server"
)
STOPPED: Final = (
    "the disks are almost full, and deleting history made no room, so the rest of the trash and of the earlier "
    "versions stays. Snapshots of the file system may keep the space, or another program or the cache of a mount may "
    "have taken it: free some disk space or add a disk, and see cv full-disk on the server"
)

_IS_SHOWN: Final = f"deleted_at > now() - interval '{SHOWN_DAYS} days'"
_FORGET: Final = f"""
    delete from meta.early_losses where coalesce(space, 0) = coalesce($1::bigint, 0) and not {_IS_SHOWN}
"""  # noqa: S608  # our own texts
_RECORD: Final = """
    insert into meta.early_losses as l (space, reason, states, trash, holds, until, deleted_at)
    values ($1, $2, $3, $4, $5, least(now(), to_timestamp($6::float8)), now())
    on conflict ((coalesce(space, 0)), reason) do update set states = l.states + excluded.states,
        trash = l.trash + excluded.trash, holds = l.holds + excluded.holds,
        until = greatest(l.until, excluded.until), deleted_at = excluded.deleted_at
"""
_LOSS: Final = f"""
    select coalesce(sum(states), 0)::bigint, coalesce(sum(trash), 0)::bigint, coalesce(sum(holds), 0)::bigint,
        coalesce(extract(epoch from meta.date_of(max(until) filter (where space is not null))), 0)::float8, count(space)
    from meta.early_losses where reason = $1 and ($2::bigint is null or space = $2) and {_IS_SHOWN}
"""  # noqa: S608
_IS_STOPPED: Final = "select is_stopped from meta.history_at_risk"
_WARN: Final = """
    with changed as (update meta.history_at_risk set is_stopped = $1 where is_stopped <> $1)
    insert into meta.history_at_risk (is_stopped) select $1 where not exists (select from meta.history_at_risk)
"""
_END_WARNING: Final = "delete from meta.history_at_risk"
_KEEP: Final = "insert into meta.keep_history default values on conflict do nothing"


class Outlook(Enum):
    """What the disks mean for the history that is left."""

    SAFE = auto()
    AT_RISK = auto()  # it will be deleted early if the disks get fuller
    STOPPED = auto()  # it would be deleted now, but the last deletion has freed no space


class Reason(StrEnum):
    """Why history was deleted early."""

    DISKS = "disks"
    QUOTA = "quota"


class Loss(NamedTuple):
    """How many moments (``states``), items in the trash and backup holds were deleted early.

    These moments and items date from before ``until_s``.
    """

    states: int = 0
    trash: int = 0
    holds: int = 0
    until_s: float = 0.0
    spaces: int = 0

    @property
    def is_empty(self) -> bool:
        return not (self.states or self.trash or self.holds)


async def record_loss(connection: Connection, space: SpaceId | None, reason: Reason, loss: Loss) -> None:
    """Add a loss to the record of a space, or with None to that of the backups. Call it in the transaction that
    deletes.
    """
    if not loss.is_empty:
        await connection.execute(_FORGET, space)
        await connection.execute(_RECORD, space, reason, loss.states, loss.trash, loss.holds, loss.until_s)


async def recent_loss(connection: Connection, reason: Reason, space: SpaceId | None = None) -> Loss:
    """The recent losses of one space, or of the cluster. Its ``until_s`` is a date, and not on the cluster clock."""
    return Loss(*(await connection.fetch(_LOSS, reason, space))[0])


async def set_outlook(database: Database, ahead: Outlook) -> None:
    """Store the outlook, of which ``history_problems`` warns. This writes nothing if it is unchanged."""
    async with database.connection() as connection:
        if ahead == Outlook.SAFE:
            await connection.execute(_END_WARNING)
        else:
            await connection.execute(_WARN, ahead == Outlook.STOPPED)


async def outlook(connection: Connection) -> Outlook:
    """The outlook for the history, as the last pass of ``makingroom`` has found it."""
    is_stopped = await connection.fetchval(_IS_STOPPED)
    return Outlook.SAFE if is_stopped is None else Outlook.STOPPED if is_stopped else Outlook.AT_RISK


async def end_stop_warning(connection: Connection) -> None:
    """Change the outlook from STOPPED to AT_RISK, because the operator has allowed another early deletion."""
    await connection.execute("update meta.history_at_risk set is_stopped = false")


async def keeps_history(connection: Connection) -> bool:
    """Whether the operator has chosen that full disks delete neither the trash nor earlier states."""
    return bool(await connection.fetchval("select exists (select from meta.keep_history)"))


async def set_keeps_history(connection: Connection, *, keeps: bool) -> None:
    """Store the operator's choice."""
    await connection.execute(_KEEP if keeps else "delete from meta.keep_history")
    if keeps:
        await connection.execute(_END_WARNING)


async def history_problems(connection: Connection, space: SpaceId | None) -> list[str]:
    """The warnings about early deletions, for the users of a space, or with None for the operator.

    Only the users of a space are told what its own quota has deleted.
    """
    found = []
    if not (loss := await recent_loss(connection, Reason.DISKS, space)).is_empty:
        found.append(
            f"history was deleted early, because the disks were full: {_in_words(loss)}. Free some disk space, "
            f"or add a disk. This message ends {SHOWN_DAYS} days after the last such deletion"
        )
    if (ahead := await outlook(connection)) != Outlook.SAFE:
        found.append(STOPPED if ahead == Outlook.STOPPED else AT_RISK)
    if space is not None and not (loss := await recent_loss(connection, Reason.QUOTA, space)).is_empty:
        found.append(
            f"history was deleted early, because it took too much of the quota: {_in_words(loss)}. Keep less with "
            f"cv retention, or ask for a larger quota. This message ends {SHOWN_DAYS} days after the last such deletion"
        )
    return found


def _in_words(loss: Loss) -> str:
    parts = []
    if loss.spaces:
        until = time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(loss.until_s + 59))
        parts.append(
            f"{count_in_words(loss.states, 'earlier state')} and {count_in_words(loss.trash, 'item')} of the trash "
            f"in {count_in_words(loss.spaces, 'space')}, all from before {until}"
        )
    if loss.holds:
        parts.append(f"the contents of deleted files in {count_in_words(loss.holds, 'metadata backup')}")
    return ", and ".join(parts)
