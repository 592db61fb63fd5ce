"""The retention policy of spaces that have none of their own.

It is the ``--retention`` of the first metaserver, or the default with which the cluster began. If an administrator has
chosen how long the trash is kept, that time replaces the policy's rule for the trash. The choice is read at each use,
so all metaservers agree at once.
"""

from typing import Final

from cloudverge_metaserver.database.rows import Connection
from cloudverge_protocol.retention import POLICY, merged, retention_of

HOUR_S: Final = 3600
_GIVEN: Final = "select settings::json ->> 'retention' from meta.shared_settings"
_CHOOSE: Final = "update meta.cluster_trash set chosen_hours = $1"


async def default_policy(connection: Connection) -> str:
    """The policy that applies if the first metaserver is started without ``--retention``."""
    return with_trash(POLICY, 24 * await connection.fetchval("select default_days from meta.cluster_trash"))


async def cluster_policy(connection: Connection, given: str = "") -> str:
    """The policy in force. ``given`` is the metaservers' setting, if the caller knows it."""
    given = given or await connection.fetchval(_GIVEN)
    hours = await connection.fetchval("select chosen_hours from meta.cluster_trash")
    return given if hours is None else with_trash(given, hours)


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


async def overrule_choice(connection: Connection, policy: str) -> None:
    """If an administrator has chosen a time for the trash, replace it by the time in this newer policy.

    The choice is not simply removed. The running metaservers would then apply their old setting until they restart, and
    might delete files that the new policy keeps.
    """
    await connection.execute(
        f"{_CHOOSE} where chosen_hours is not null", retention_of(policy).trash_s // HOUR_S
    )
