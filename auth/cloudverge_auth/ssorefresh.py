"""Asks the sign-in provider about each of its users every hour, so that users who have left it lose their access.

A refusal suspends all devices of the user, and so do seven days without a confirmation. A provider that is away or
misconfigured, or leaves the groups unknown, changes nothing until then, and is asked again every few minutes.

For example, Bob's company disables him at its provider. Within an hour, the provider refuses his refresh token, and his
desktop gets no more tickets. If the company enables him again, his next sign-in there ends the suspension.

Any number of servers may run this. Each first claims the accounts that it will ask about, for one minute.
"""

import asyncio
from datetime import datetime, timedelta
from typing import Final

import asyncpg
import msgspec
import structlog

from cloudverge_auth import audit, epochs, members, signins, ssosettings
from cloudverge_auth.audit import ACCOUNTS, OPERATOR
from cloudverge_auth.sso import REFRESH_EVERY, provider_of
from cloudverge_auth.ssosettings import Person, Settings
from cloudverge_protocol.errors import CloudVergeError, Code, Denied, Refused, Unavailable
from cloudverge_protocol.ids import UserId
from cloudverge_wire.database import connection, transaction
lazy from cloudverge_auth.oidc import Provider

TRUSTED_FOR: Final = timedelta(days=7)
# Retries come soon, because the refresh tokens of the provider Authelia last only 90 minutes.
RETRY_AFTER: Final = timedelta(minutes=3)
LOOK_EVERY_S: Final = 30.0
AT_ONCE: Final = 4

log = structlog.get_logger("cloudverge.auth")


class Linked(msgspec.Struct, frozen=True):
    """An account of the provider, for administrators. ``trouble``: why its last refresh failed."""

    user: str
    groups: list[str]
    confirmed_at: datetime
    suspended: bool
    trouble: str


class _Claimed(msgspec.Struct, frozen=True):
    """An account that this server has claimed for a refresh.

    The result is stored only if ``confirmed_at`` is unchanged, so that it cannot overwrite what a sign-in has stored
    since.
    """

    user_id: UserId
    name: str
    issuer: str
    subject: str
    refresh_token: str
    confirmed_at: datetime
    groups: list[str]
    is_stale: bool


async def list_linked(pool: asyncpg.Pool, name: str | None = None) -> list[Linked]:
    """All accounts with single sign-on, or the one with this name."""
    async with connection(pool) as connected:
        return [Linked(**dict(row)) for row in await connected.fetch(_LINKED, name)]


async def keep_fresh(pool: asyncpg.Pool) -> None:
    """Refresh the accounts that are due, until cancelled."""
    while True:
        await asyncio.sleep(LOOK_EVERY_S)
        try:
            while await refresh_due(pool):
                pass
        except Unavailable:
            log.info("accounts of the sign-in provider not refreshed: the database is away")
        except Exception:  # users who have left would keep their access if this task ended
            log.exception("accounts of the sign-in provider not refreshed")


async def refresh_soon(pool: asyncpg.Pool) -> None:
    """Make all accounts due."""
    async with connection(pool) as connected:
        await connected.execute("update sso_accounts set due_at = cluster_time()")


async def refresh_now(pool: asyncpg.Pool, name: str) -> None:
    """Refresh one account, unless it is suspended; raises Refused(NOT_FOUND, BUSY)."""
    found = await list_linked(pool, name)
    if not found:
        raise Refused(
            Code.NOT_FOUND, f"no user {name} has single sign-on: cv admin sso show lists those who do"
        )
    if not await refresh_due(pool, name) and not found[0].suspended:
        raise Refused(Code.BUSY, f"the provider is being asked about {name} right now: try again in a minute")


async def refresh_due(pool: asyncpg.Pool, name: str | None = None) -> bool:
    """Refresh some accounts whose time has come, or the one with this name; returns whether there were any."""
    async with connection(pool) as connected:
        rows = await connected.fetch(_CLAIM, name, AT_ONCE, RETRY_AFTER, TRUSTED_FOR)
    if not rows:
        return False
    claimed = [_Claimed(**dict(row)) for row in rows]
    try:
        settings = await ssosettings.needed(pool)
        async with provider_of(settings) as provider:
            asking = (_ask(pool, settings, provider, each) for each in claimed)
            answers = await asyncio.gather(*asking, return_exceptions=True)
    except CloudVergeError as error:
        answers = [error for _ in claimed]
    for account, answer in zip(claimed, answers, strict=True):
        if isinstance(answer, BaseException):
            await _failed(pool, account, answer)
    return True


async def _ask(pool: asyncpg.Pool, settings: Settings, provider: Provider, account: _Claimed) -> None:
    """Ask the provider about one account, and store its groups. Raises Denied if the user must be suspended."""
    if account.issuer != settings.issuer:
        raise Unavailable(Code.UNAVAILABLE, f"the account belongs to the earlier provider {account.issuer}")
    if not account.refresh_token:
        advice = "allow refresh tokens (offline_access) there, and let the user sign in again"
        raise Unavailable(Code.UNAVAILABLE, f"the provider gave no refresh token: {advice}")
    try:
        tokens = await provider.refresh(account.refresh_token)
    # Forget the refused token. Otherwise it would suspend the user again after a sign-in that brings no new one.
    except Denied:
        await _keep(pool, account, "")
        raise
    # Store the new token before anything else can fail, because the old one may be used up.
    if tokens.refresh_token:
        await _keep(pool, account, tokens.refresh_token)
    person = await provider.person(tokens, subject=account.subject)
    # Unknown groups do no harm if no rule or right depends on groups. That case must pass, because Microsoft's AD FS
    # never gives details in userinfo.
    is_harmless = not settings.allowed and not account.groups and settings.has_domain_of(person)
    if person.doubt and not is_harmless:
        raise Unavailable(Code.UNAVAILABLE, person.doubt)
    if not settings.has_domain_of(person):
        raise Denied(Code.FORBIDDEN, "the user is of no allowed domain")
    is_allowed = settings.allows(person.groups)
    await _follow(pool, account, person, is_allowed)
    if not is_allowed:
        raise Denied(Code.FORBIDDEN, "the user is in no allowed group")


async def _keep(pool: asyncpg.Pool, account: _Claimed, token: str) -> None:
    async with connection(pool) as connected:
        await connected.execute(_KEEP, account.user_id, account.refresh_token, token)


async def _follow(pool: asyncpg.Pool, account: _Claimed, person: Person, is_allowed: bool) -> None:
    async with transaction(pool) as connected:
        await signins.lock_user(connected, account.user_id)
        facts = (account.confirmed_at, list(person.groups), is_allowed, REFRESH_EVERY)
        if await connected.fetchval(_FOLLOW, account.user_id, *facts):
            await members.follow_user(connected, account.user_id)


async def _failed(pool: asyncpg.Pool, account: _Claimed, error: BaseException) -> None:
    is_ours = isinstance(error, CloudVergeError)
    why = str(error) if is_ours else "an internal error: see the log of auth"
    log.warning(
        "an account was not confirmed", user=account.name, reason=why, exc_info=None if is_ours else error
    )
    async with transaction(pool) as connected:
        await signins.lock_user(connected, account.user_id)
        is_same = await connected.fetchval(_TROUBLE, account.user_id, account.confirmed_at, why)
        if is_same and (isinstance(error, Denied) or account.is_stale):
            await connected.execute("update users set suspended_at = now() where id = $1", account.user_id)
            await epochs.raise_spaces_of(connected, account.user_id)
            await audit.record(connected, OPERATOR, ACCOUNTS, "sso.suspend", f"{account.name}: {why}")


_LINKED = """
select u.name as user, a.groups, date_of(a.confirmed_at) as confirmed_at,
    u.suspended_at is not null as suspended, a.trouble
from sso_accounts a join users u on u.id = a.user_id where $1::text is null or u.name = $1 order by u.name
"""
# Disabled users are refreshed, too. Otherwise they would have outdated groups when they are enabled again.
_CLAIM = """
with due as (
    select a.user_id, u.name from sso_accounts a join users u on u.id = a.user_id
    where u.suspended_at is null and a.busy_until <= cluster_time()
        and (u.name = $1 or $1::text is null and a.due_at <= cluster_time())
    order by a.due_at limit $2 for update of a skip locked
)
update sso_accounts a set due_at = cluster_time() + $3::interval, busy_until = cluster_time() + interval '1 min'
from due where a.user_id = due.user_id
returning a.user_id, due.name, issuer, subject, refresh_token, confirmed_at, groups,
    confirmed_at < cluster_time() - $4::interval as is_stale
"""
_KEEP = "update sso_accounts set refresh_token = $3 where user_id = $1 and refresh_token = $2"
_FOLLOW = """
update sso_accounts set groups = $3, confirmed_at = case when $4 then cluster_time() else confirmed_at end,
    trouble = '', busy_until = cluster_time(), due_at = cluster_time() + $5::interval
where user_id = $1 and confirmed_at = $2 returning true
"""
_TROUBLE = """
update sso_accounts set trouble = $3, busy_until = cluster_time()
where user_id = $1 and confirmed_at = $2 returning true
"""
