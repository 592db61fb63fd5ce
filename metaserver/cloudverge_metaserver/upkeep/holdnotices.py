"""Tells ``cv status`` of the disk space that absent devices hold with their pinned chunks.

The holds are read from the metaserver's own tables, so they are also found after their device, user or token has been
deleted. A revocation does not end a device hold: the user may sign in again with the same cache folder, and then the
journal still needs the chunks. Only the operator ends one early, with ``cv backups --release``.
"""

import time
from collections import Counter
from collections.abc import Sequence
from typing import Final, NamedTuple

from cloudverge_auth.tokens import Identity
from cloudverge_metaserver.database.database import Database

NOTICE_AFTER_S: Final = 7 * 24 * 3600.0
# Holds are reported from this size on. Those of one user in one space are added up, because each start of a container
# can leave a small one.
NOTICE_BYTES: Final = 256 << 20
NOTICES_MAX: Final = 5

_OLD: Final = """
    select name, space, user_id, user_name, device_name, mountpoint, size_bytes, since_s from meta.device_holds
    where fenced_at < now() - $1::float8 * interval '1 s'
"""
_OWN: Final = f"{_OLD} and space = $2 and user_id = $3 and (not $4 or grant_id = $5)"


class DeviceHold(NamedTuple):
    """A row of the view ``meta.device_holds``."""

    name: str
    space: int
    user: int
    user_name: str
    device_name: str
    mountpoint: str
    size_bytes: int
    since_s: float


async def old_holds(database: Database, viewer: Identity | None) -> list[DeviceHold]:
    """The device holds older than a week that ``viewer`` may see. With None, the viewer is the operator, who sees all.

    Members see the holds of their own devices and machine tokens. A guest, which can be a machine with a token, sees
    only those of its own grant.
    """
    async with database.connection() as connection:
        if viewer is None:
            rows = await connection.fetch(_OLD, NOTICE_AFTER_S)
        else:
            own = viewer.space, viewer.user, viewer.is_confined, viewer.grant
            rows = await connection.fetch(_OWN, NOTICE_AFTER_S, *own)
    return [DeviceHold(*row) for row in rows]


def hold_notices(holds: Sequence[DeviceHold]) -> list[str]:
    """The lines about the holds that are large, alone or together; the largest comes first."""
    sizes = Counter[tuple[int, int]]()
    for hold in holds:
        sizes[hold.space, hold.user] += hold.size_bytes
    large = [hold for hold in holds if sizes[hold.space, hold.user] >= NOTICE_BYTES]
    large.sort(key=lambda hold: (-hold.size_bytes, hold.name))
    notices = [_in_words(hold) for hold in large[:NOTICES_MAX]]
    if more := len(large[NOTICES_MAX:]):
        notices.append(f"absent devices have more holds ({more}): cv backups on the server lists all")
    return notices


def _in_words(hold: DeviceHold) -> str:
    place = f" (mounted at {hold.mountpoint})" if hold.mountpoint else ""
    since = time.strftime("%Y-%m-%d", time.localtime(hold.since_s))
    return (
        f"the device '{hold.device_name}' of {hold.user_name} holds about {hold.size_bytes >> 20:,} MiB for unsent "
        f"saves in space {hold.space}{place}, and has been away since {since} or earlier. Mount the space there "
        "again, or wait until the hold ends after a year. If the device is lost, the administrator can run "
        f"cv backups --release {hold.name} on the server. That gives up the saves which the device has not finished "
        "sending: if it returns, it sets them aside, with the bytes that it still has"
    )
