"""The limit of the history under a quota (I33).

The trash, versions and snapshots do not count for a quota, but may take only 1.5 times as much. Nothing is deleted at
that limit. New contents are refused instead, so ransomware cannot push the originals out. Like a quota, the limit
applies to a space, and to all spaces of an owner together.

The mounts apply the limit, because only they know whether a program is beginning to write, or whether a write was
accepted long ago, perhaps offline. Each renewal of a session tells them the state. The metaserver itself refuses new
chunks only far above the limit, which bounds files that stay open and clients that ignore the limit.

For example, Ann has a quota of 10 GiB. Above 10 GiB of history, ``cv status`` warns her. Above 15 GiB, her programs
cannot open files for writing. She can still delete, restore and undo, and her laptop still sends its offline work.
"""

from typing import Final, NamedTuple

from cloudverge_metaserver.database.historysize import history_bytes, owners_history_bytes
from cloudverge_metaserver.database.rows import Connection
from cloudverge_protocol.ids import CHUNK_BYTES, SpaceId, UserId

LIMIT_QUOTAS: Final = 1.5
# At the limit, users can still delete all files, and a device can bring as much again from offline work.
LAST_LIMIT_QUOTAS: Final = 4
LAST_LIMIT_SPARE_BYTES: Final = 2 * CHUNK_BYTES  # for small quotas, which unused bytes of chunks could exceed

_QUOTAS: Final = "select quota_bytes, owner, owner_quota_bytes from meta.spaces where space = $1"


class HistoryUse(NamedTuple):
    """The size of a history, and its quota; 0: none. ``is_shared``: both are those of all spaces of the owner."""

    size_bytes: int = 0
    quota_bytes: int = 0
    is_shared: bool = False

    @property
    def quotas(self) -> float:
        """The size as a multiple of the quota."""
        return self.size_bytes / self.quota_bytes if self.quota_bytes else 0.0

    @property
    def limit_bytes(self) -> int:
        return int(LIMIT_QUOTAS * self.quota_bytes)

    @property
    def is_large(self) -> bool:
        """Whether a warning is due."""
        return self.quotas > 1

    @property
    def is_full(self) -> bool:
        """Whether mounts refuse new contents."""
        return self.quotas > LIMIT_QUOTAS

    @property
    def refuses_chunks(self) -> bool:
        """Whether even accepted contents must wait on their devices."""
        return self.quotas > LAST_LIMIT_QUOTAS and self.size_bytes > self.limit_bytes + LAST_LIMIT_SPARE_BYTES


async def history_use(connection: Connection, space: SpaceId) -> HistoryUse:
    """The use of the space or that of its owner, whichever is nearer to its limit."""
    quota_bytes, owner, owner_quota_bytes = await connection.fetchrow(_QUOTAS, space) or (0, 0, 0)
    uses = [HistoryUse()]
    if quota_bytes:
        uses.append(HistoryUse(await history_bytes(connection, space), quota_bytes))
    if owner_quota_bytes:
        uses.append(
            HistoryUse(await owners_history_bytes(connection, UserId(owner)), owner_quota_bytes, True)
        )
    return max(uses, key=lambda each: each.quotas)


async def is_history_full(connection: Connection, space: SpaceId, allowed_bytes: int) -> bool:
    """Whether mounts must refuse new contents. With 0 for ``allowed_bytes``, there is no quota, and nothing is read."""
    return bool(allowed_bytes) and (await history_use(connection, space)).is_full
