"""Lists the disk space that absent devices hold with their pinned chunks, and ends such a hold for the operator.

A hold belongs to a session without a lease. It is read from the metaserver's own tables, so it is also found after
its device, user or token has been deleted. A revocation does not end it: the user may sign in again with the same
cache folder, and then the journal still needs the chunks.

``cv backups`` uses this module on a connection of its own, so it must not import the rest of the server.
"""

import time
from collections import Counter
from collections.abc import Sequence
from typing import Final, NamedTuple

from cloudverge_auth.tokens import Identity
from cloudverge_metaserver.database.rows import Connection
from cloudverge_protocol.ids import ID_MAX

NOTICE_AFTER_S: Final = 7 * 24 * 3600.0
NOTICE_BYTES: Final = (
    256 << 20
)  # of one user in one space, because each start of a container can leave a hold
NOTICES_MAX: Final = 5
NAME_PREFIX: Final = "device-"
LOSS: Final = (
    "Saves that the device has not finished sending can then no longer arrive. If it returns, it sets them aside, "
    "with the bytes that it still has"
)

_FENCED_AT: Final = "(select max(i.fenced_at) from meta.incarnations i where i.session = s.session)"
_HAS_NO_LEASE: Final = (
    "not exists (select from meta.leases l where l.space = s.space and l.session = s.session)"
)
# The index ``chunks_held`` has only pinned chunks, so the cost does not grow with the stored data.
_HOLDS: Final = f"""
    select s.session, s.space, s.user_id, s.grant_id, s.user_name, s.device_name, s.mountpoint, held.size_bytes,
        extract(epoch from meta.date_of(fenced.at))::float8, extract(epoch from meta.now() - fenced.at)::float8
    from (
        select session, sum(greatest(0, coalesce(sealed_length, durable_length) - live_bytes))::bigint as size_bytes
        from meta.chunks where pinned_by is not null and space between $1 and $2 group by session
    ) held join meta.sessions s on s.session = held.session cross join lateral {_FENCED_AT} fenced(at)
    where held.size_bytes > 0 and fenced.at is not null and {_HAS_NO_LEASE} order by held.size_bytes desc, s.session
"""  # noqa: S608  # our own texts
LOCK_SPACE: Final = "update meta.spaces set revision = revision + 1 where space = $1"
UNPIN: Final = f"""
    update meta.chunks c set pinned_by = null, idle_since = meta.clock_timestamp() from meta.sessions s
    where s.session = $1 and c.space = s.space and c.session = s.session and c.pinned_by is not null and {_HAS_NO_LEASE}
    returning c.chunk
"""  # noqa: S608  # our own text


class DeviceHold(NamedTuple):
    """``size_bytes``: of one copy, without the bytes that files or earlier states use, too.

    ``since_s`` (Unix time) and ``away_s`` count from the end of the lease, up to 7 days after the last contact.
    """

    session: int
    space: int
    user: int
    grant: int
    user_name: str
    device_name: str
    mountpoint: str
    size_bytes: int
    since_s: float
    away_s: float

    @property
    def name(self) -> str:
        """For ``cv backups --release``."""
        return f"{NAME_PREFIX}{self.session}"

    def in_words(self) -> str:
        """Who holds how much, where, and since when."""
        place = f" (mounted at {self.mountpoint})" if self.mountpoint else ""
        since = time.strftime("%Y-%m-%d", time.localtime(self.since_s))
        return (
            f"the device '{self.device_name}' of {self.user_name} holds about {-(-self.size_bytes >> 20):,} MiB for "
            f"unsent saves in space {self.space}{place}, and has been away since {since} or earlier"
        )

    def is_visible_to(self, viewer: Identity) -> bool:
        """Members see their own devices and machine tokens. A guest or a token sees only those with its grant."""
        is_own = (self.space, self.user) == (viewer.space, viewer.user)
        return is_own and (not viewer.is_confined or self.grant == viewer.grant)


async def device_holds(connection: Connection, viewer: Identity | None = None) -> list[DeviceHold]:
    """The holds that ``viewer`` may see, the largest first. None: the operator, who sees all."""
    spaces = (0, ID_MAX) if viewer is None else (viewer.space, viewer.space)
    holds = [DeviceHold(*row) for row in await connection.fetch(_HOLDS, *spaces)]
    return [hold for hold in holds if viewer is None or hold.is_visible_to(viewer)]


def hold_notices(holds: Sequence[DeviceHold]) -> list[str]:
    """The lines of ``cv status`` about the holds that are old and large."""
    old, sizes = [hold for hold in holds if hold.away_s >= NOTICE_AFTER_S], Counter[tuple[int, int]]()
    for hold in old:
        sizes[hold.space, hold.user] += hold.size_bytes
    large = [hold for hold in old if sizes[hold.space, hold.user] >= NOTICE_BYTES]
    notices = [
        f"{hold.in_words()}. Mount the space there again, or wait until the hold ends after a year. If the device is "
        f"lost, the administrator can run cv backups --release {hold.name} on the server. {LOSS}"
        for hold in large[:NOTICES_MAX]
    ]
    if more := len(large[NOTICES_MAX:]):
        notices.append(f"absent devices have more holds ({more}): cv backups on the server lists all")
    return notices


async def end_device_hold(connection: Connection, hold: DeviceHold) -> bool:
    """Unpin its chunks. Returns False if the device has returned, or the hold has ended meanwhile.

    The lock of the space keeps the device from opening its session or committing between the check and the change.
    """
    async with connection.transaction():
        await connection.execute(LOCK_SPACE, hold.space)
        return bool(await connection.fetch(UNPIN, hold.session))
