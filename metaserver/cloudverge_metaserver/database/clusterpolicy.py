"""The retention policy of spaces that have none of their own.

It lives in the database, and is read at each use. So all metaservers agree at once, whatever options they were started
with. If an administrator has chosen how long the trash is kept, that time replaces the policy's rule for the trash.
"""

from typing import Final

from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.keptstates import follow_policy
from cloudverge_metaserver.database.rows import Connection
from cloudverge_protocol.retention import POLICY, merged, retention_of

HOUR_S: Final = 3600
_STORED: Final = "select policy, chosen_hours from meta.cluster_trash"
_STORE: Final = "update meta.cluster_trash set policy = $1, chosen_hours = null"
_START: Final = """
    update meta.cluster_trash set policy = $1, start_option = $1 where start_option is distinct from $1
"""
_SWITCHED: Final = """
    select space from meta.spaces where (moment_due < 'infinity') <> (coalesce(retention, $1) <> 'none')
"""
_CHOOSE: Final = "update meta.cluster_trash set chosen_hours = $1"


async def default_policy(connection: Connection) -> str:
    """The policy of a cluster whose operator has chosen none."""
    return with_trash(POLICY, 24 * await connection.fetchval("select default_days from meta.cluster_trash"))


async def cluster_policy(connection: Connection, fixed: str = "") -> str:
    """The policy in force. Tests and benchmarks can replace the stored one by ``fixed``."""
    stored, hours = await connection.fetchrow(_STORED) or (None, None)
    policy = fixed or stored or await default_policy(connection)
    return policy if hours is None else with_trash(policy, hours)


def with_trash(policy: str, hours: int) -> str:
    """The policy with this time for the trash. Pure."""
    # Unchanged, so that the policy "none" is not rewritten as rules.
    if retention_of(policy).trash_s == hours * HOUR_S:
        return policy
    # A number in a rule has at most five digits.
    units = (("d", 24), ("w", 7 * 24), ("y", 365 * 24))
    ages = (f"{hours // size}{unit}" for unit, size in units if not hours % size and hours // size < 10**5)
    return merged(policy, f"trash={next(ages, f'{hours}h')}")


async def choose_trash(connection: Connection, hours: int) -> None:
    """Store for how many hours an administrator wants the trash to be kept."""
    await connection.execute(_CHOOSE, hours)


async def store_policy(connection: Connection, policy: str) -> None:
    """Replace the whole policy, including the time that an administrator has chosen for the trash."""
    await connection.execute(_STORE, policy)


async def store_start_option(connection: Connection, policy: str) -> None:
    """Store the ``--retention`` of a metaserver, unless that is the same as last time.

    So a restart does not take back the changes that were made since.
    """
    await connection.execute(_START, policy)


async def follow_policies(database: Database, policy: str) -> None:
    """Start or stop recording moments in all spaces, as their own policy or the cluster's ``policy`` says."""
    async with database.connection() as connection:
        switched = await connection.fetch(_SWITCHED, policy)
    for (space,) in switched:
        async with database.on_space(space) as connection:
            await follow_policy(connection, space, policy)
