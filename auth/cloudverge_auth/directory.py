"""The users whom the page and apps suggest for sharing.

These are users whom the caller knows already: those with whom the caller shares a space, a folder or a file right now,
and those whom the caller has invited. An administrator can allow suggesting all users instead.
"""

from typing import Final

import asyncpg

from cloudverge_auth import audit, loginrate
from cloudverge_auth.signins import Caller
from cloudverge_protocol.ids import UserId
from cloudverge_wire.database import connection, transaction

MAX_SUGGESTED: Final = 1000


async def suggest(
    pool: asyncpg.Pool, caller: Caller, search: str, *, with_caller: bool
) -> list[asyncpg.Record]:
    """The users to suggest whose name or display name contains ``search``. Users whom the caller knows come first."""
    async with connection(pool) as connected:
        return await connected.fetch(_SUGGESTED, caller.user, search, MAX_SUGGESTED, with_caller)


async def names_known_to(pool: asyncpg.Pool, user: UserId) -> set[str]:
    """The user names that ``suggest`` would give to this user, with the user's own."""
    async with connection(pool) as connected:
        return {row["user"] for row in await connected.fetch(_SUGGESTED, user, "", MAX_SUGGESTED, True)}


async def with_address(pool: asyncpg.Pool, caller: Caller, address: str) -> list[asyncpg.Record]:
    """The suggested users who have confirmed this address. Wrong guesses are limited; raises Refused(BUSY)."""
    charges = loginrate.lookup_charges(caller.user)
    await loginrate.charge(pool, charges)
    async with connection(pool) as connected:
        found = await connected.fetch(_WITH_ADDRESS, caller.user, "", None, False, address)
    if found:
        await loginrate.give_back(pool, charges)
    return found


async def is_open(pool: asyncpg.Pool) -> bool:
    """Whether all users are suggested."""
    async with connection(pool) as connected:
        return bool(await connected.fetchval("select one from open_directory"))


async def decide(pool: asyncpg.Pool, caller: Caller, *, is_open: bool) -> None:
    """An administrator opens or closes the list."""
    async with transaction(pool) as connected:
        await connected.execute(_OPEN if is_open else "delete from open_directory")
        await audit.record(
            connected, caller, audit.ACCOUNTS, "policy.directory", "open" if is_open else "closed"
        )


_OPEN = "insert into open_directory default values on conflict do nothing"
# Sharing with a team does not make its members known. Otherwise a user who has left the team would go on seeing who is
# in it.
_SUGGESTED = """
with known as (
    select other.user_id as id from members own
    join spaces s on s.id = own.space_id and s.deleted_at is null join members other on other.space_id = s.id
    where own.user_id = $1
    union select given_by from received_grants where user_id = $1
    union select to_user from working_grants where given_by = $1 and to_user is not null
    union select used_by from invites where made_by = $1 and used_by is not null
)
select u.name as user, u.display_name, extract(epoch from u.created_at)::float as since
from users u left join known k on k.id = u.id
where ($4 or u.id <> $1) and u.disabled_at is null and (k.id is not null or exists (select from open_directory))
    and strpos(lower(u.name || ' ' || u.display_name), lower($2)) > 0
order by k.id is null, u.name limit $3
"""
_WITH_ADDRESS = f"""
select s.* from ({_SUGGESTED}) s join recipients r on r.name = s.user where lower(r.address) = lower($5) order by r.name
"""  # noqa: S608  # our own text
