"""Single sign-on: sets the provider, signs its users in, and links existing accounts to it.

An account is found by issuer and subject, never by a name or an e-mail address, which users can often choose at the
provider. The state of a sign-in works once, and only together with a secret in a cookie of the browser that began it.

For example, Ann's browser calls ``begin``, and gets a cookie and the provider's URL. She signs in there, and comes back
with a code. ``finish`` exchanges the code for her *subject*, which is her permanent id at the provider, and for her
groups. Her first sign-in creates her account. If she has asked to switch an existing account to single sign-on, that
account is *linked* to the subject instead, and loses its password.
"""

import secrets
from contextlib import AbstractAsyncContextManager
from datetime import timedelta
from typing import Final

import asyncpg
import msgspec
import structlog
from asyncpg.pool import PoolConnectionProxy

from cloudverge_auth import audit, factors, loginrate, members, namereuse, signins, ssosettings, steps
from cloudverge_auth.accounts import Accounts
from cloudverge_auth.audit import ACCOUNTS, Actor
from cloudverge_auth.signins import Caller, SignIn
from cloudverge_auth.ssosettings import Person, Settings
from cloudverge_protocol.errors import Code, Denied, Refused, Unavailable
from cloudverge_protocol.ids import DeviceId, UserId
from cloudverge_wire.database import connection, transaction
lazy from cloudverge_auth.oidc import Provider, discover

BACK: Final = "/sign-in/sso/back"  # on the page
REFRESH_EVERY: Final = timedelta(hours=1)
# For a recent sign-in here, the user's sign-in at the provider may be at most this old.
FRESH_S: Final = 120
# Sent as max_age where any age will do, because that parameter makes the provider tell the time of its sign-in.
ANY_AGE_S: Final = 365 * 24 * 3600

log = structlog.get_logger("cloudverge.auth")


class Flow(msgspec.Struct, frozen=True):
    """What auth remembers of a sign-in while the browser is at the provider.

    ``linker``: the id of the sign-in whose account will be linked; 0: none. ``is_separate``: if the user name is taken,
    create an account with a numbered name.
    """

    issuer: str
    nonce: str
    verifier: str
    linker: int
    is_separate: bool


def provider_of(settings: Settings) -> AbstractAsyncContextManager[Provider]:
    """Call ``oidc.discover``. Its import is lazy, so clusters without a provider never load its libraries."""
    return discover(settings)


class Sso:
    """Sets the provider, and signs its users in. ``web_url``: the page to which the provider sends browsers back."""

    def __init__(self, pool: asyncpg.Pool, accounts: Accounts, web_url: str) -> None:
        self._pool, self._accounts = pool, accounts
        self.back = web_url and web_url + BACK

    async def set_provider(self, caller: Caller, settings: Settings) -> list[str]:
        """Use this provider, if it answers and knows the client. Returns warnings; raises Refused, Unavailable."""
        if not self.back:
            raise Refused(
                Code.NOT_SUPPORTED, "single sign-on needs the web page: run cv down, then cv up --web"
            )
        async with provider_of(settings) as provider:
            warnings = await provider.check(self.back)
        async with transaction(self._pool) as connected:
            await connected.execute(_SET, msgspec.json.encode(settings).decode())
            # Check all accounts again, because the allowed groups may have changed.
            await connected.execute("update sso_accounts set due_at = cluster_time()")
            allowed = ", ".join((*settings.allowed, *settings.domains)) or "all its users"
            await audit.record(connected, caller, ACCOUNTS, "sso.set", f"{settings.issuer}, for {allowed}")
        return warnings

    async def switch_off(self, caller: Caller) -> None:
        """Forget the provider. Its accounts stay linked, for the case that it is set again."""
        async with transaction(self._pool) as connected:
            if not await connected.fetchval("delete from sso_provider returning true"):
                raise Refused(Code.NOT_FOUND, "single sign-on is off already")
            await audit.record(connected, caller, ACCOUNTS, "sso.off", "")

    async def begin(
        self, address: str, *, is_proof: bool = False, is_separate: bool = False, linker: Caller | None = None
    ) -> tuple[str, str]:
        """Begin a sign-in; returns the provider's URL for the browser, and the secret for its cookie.

        Raises Refused, Denied, Unavailable.
        """
        settings = await ssosettings.needed(self._pool)
        if linker is not None:
            async with transaction(self._pool) as connected:
                await _check_linkable(connected, linker)
        await loginrate.charge(self._pool, loginrate.step_charges(address))
        state, binding, nonce, verifier = (secrets.token_urlsafe(48) for _ in range(4))
        max_age_s = FRESH_S if is_proof or linker else ANY_AGE_S
        async with provider_of(settings) as provider:
            url = provider.address(self.back, state, nonce, verifier, max_age_s)
        flow = Flow(settings.issuer, nonce, verifier, linker.family if linker else 0, is_separate)
        await steps.put(self._pool, f"{state} {binding}", flow)
        return url, binding

    async def finish(self, state: str, binding: str, code: str, device: str) -> SignIn:
        """Sign in the browser that has come back. Raises Refused(NOT_FOUND, EXISTS), Denied, Unavailable."""
        flow, settings = (
            await steps.take(self._pool, Flow, f"{state} {binding}"),
            await ssosettings.needed(self._pool),
        )
        if flow is None or flow.issuer != settings.issuer:
            page = self.back.removesuffix(BACK)
            raise Refused(
                Code.NOT_FOUND,
                f"this sign-in has expired, or began in another browser: start again at {page}",
            )
        async with provider_of(settings) as provider:
            tokens = await provider.redeem(code, self.back, flow.verifier)
            person = await provider.person(tokens, nonce=flow.nonce)
        await self._admit(settings, person)
        linker = await signins.caller_of_family(self._pool, flow.linker) if flow.linker else None
        # A deleted user whose time has passed may still have the name, because the periodic sweep runs only every ten
        # minutes.
        await namereuse.purge_due(self._pool)
        try:
            async with transaction(self._pool) as connected:
                kept = tokens.refresh_token or ""
                return await self._enter(connected, flow, person, linker, kept, device, not settings.allowed)
        except asyncpg.UniqueViolationError:
            raise Unavailable(
                Code.UNAVAILABLE, "another sign-in has just made this account: try again"
            ) from None

    async def _admit(self, settings: Settings, person: Person) -> None:
        """Raise Denied unless the person's domain and groups are allowed.

        If the provider has left the groups unknown, the stored groups count, unless the account is suspended.
        """
        async with connection(self._pool) as connected:
            last = await connected.fetchrow(_LAST, settings.issuer, person.subject) if person.doubt else None
            groups = tuple(last["groups"]) if last and not last["is_suspended"] else person.groups
            if settings.has_domain_of(person) and settings.allows(groups):
                # The suspended user is admitted again, but without the rights from the old groups.
                if last and last["is_suspended"]:
                    await connected.execute(_NO_GROUPS, settings.issuer, person.subject)
                return
            # The next refresh suspends an existing account.
            await connected.execute(_DUE_NOW, settings.issuer, person.subject)
        said = {"groups": person.groups[:50], "domain": person.domain[:100], "doubt": person.doubt}
        log.warning("a user of the sign-in provider is not allowed", user=person.name, **said)
        if not settings.has_domain_of(person):
            raise Denied(
                Code.FORBIDDEN, "this account is of no allowed domain: choose that of your organization"
            )
        if person.doubt:
            raise Denied(
                Code.FORBIDDEN, f"your groups are not known. Tell an administrator that {person.doubt}"
            )
        raise Denied(Code.FORBIDDEN, "you are in no group that may use this service: ask an administrator")

    async def _enter(
        self,
        connected: PoolConnectionProxy,
        flow: Flow,
        person: Person,
        linker: Caller | None,
        refresh_token: str,
        device: str,
        is_for_all: bool,
    ) -> SignIn:
        known = await _lock_account(connected, flow, person, linker)
        if known is not None:
            user, name = UserId(known["id"]), known["name"]
        elif linker is not None:
            user, name = linker.user, linker.user_name
            await connected.execute("update users set password_hash = '' where id = $1", user)
            await factors.clear(connected, user)
        else:
            name = await _free_name(connected, flow, person.name)
            user = await self._accounts.insert(connected, name, "")
        if person.doubt and known is not None and (known["groups"] or not is_for_all):
            await connected.execute(_DOUBT, user, refresh_token, person.doubt)
        else:
            facts = (flow.issuer, person.subject, list(person.groups), refresh_token, REFRESH_EVERY)
            await connected.execute(_CONFIRM, user, *facts)
        await members.follow_user(connected, user)
        if known is None:
            actor, action = Actor(user, name, DeviceId(0), device), "sso.link" if linker else "user.create"
            await audit.record(
                connected, actor, ACCOUNTS, action, f"{name}, who is {person.subject} at {flow.issuer}"
            )
        return await signins.begin(connected, user, name, device, person.proved_at)


async def _lock_account(
    connected: PoolConnectionProxy, flow: Flow, person: Person, linker: Caller | None
) -> asyncpg.Record | None:
    """The account of this person; None: there is none yet. Raises if the sign-in or the link is not possible."""
    if linker is not None:
        await _check_linkable(connected, linker)
    known = await connected.fetchrow(_LOCK_ACCOUNT, flow.issuer, person.subject)
    if known is not None and linker is not None:
        raise Refused(
            Code.NOT_PERMITTED,
            f"this user of the provider has the account {known['name']} here already: sign in as that",
        )
    if known is not None and known["is_disabled"]:
        raise Denied(Code.FORBIDDEN, f"an administrator has disabled or deleted the account {known['name']}")
    return known


async def _check_linkable(connected: PoolConnectionProxy, caller: Caller) -> None:
    """Raise Refused unless the caller's account may switch to single sign-on.

    All administrators are locked, so that the last two with passwords cannot give them up at the same time.
    """
    locked = await connected.fetch(_LOCK_ADMINISTRATORS, caller.user)
    await signins.lock_caller(connected, caller)
    if (await factors.of_user(connected, caller.user)).has_sso:
        raise Refused(Code.NOT_PERMITTED, "this account uses single sign-on already")
    if [row["id"] for row in locked if row["is_local_admin"]] == [caller.user]:
        raise Refused(
            Code.NOT_PERMITTED,
            "you are the last administrator with a password, and are needed when the provider is away: first make "
            "another user with a password an administrator",
        )


async def _free_name(connected: PoolConnectionProxy, flow: Flow, wanted: str) -> str:
    """A free name for a new account: ``wanted``, or that name with a number.

    If an account that is not of this provider has the name, it may belong to the same person, who expects to see their
    files. So this raises Refused(EXISTS), unless the person has asked for a separate account.
    """
    name, number = wanted, 1
    while holder := await connected.fetchrow(_HOLDER, name):
        if name == wanted and holder["issuer"] != flow.issuer and not flow.is_separate:
            raise Refused(
                Code.EXISTS,
                f"there is an account {name} already. If it is yours, sign in with its password, and switch to "
                "single sign-on on the page Security",
            )
        number += 1
        name = ssosettings.numbered(wanted, number)
    return name


_SET = "insert into sso_provider (settings) values ($1) on conflict (one) do update set settings = excluded.settings"
_DUE_NOW = "update sso_accounts set due_at = cluster_time() where issuer = $1 and subject = $2"
_LAST = """
select a.groups, u.suspended_at is not null as is_suspended from sso_accounts a join users u on u.id = a.user_id
where a.issuer = $1 and a.subject = $2
"""
_NO_GROUPS = "update sso_accounts set groups = '{}' where issuer = $1 and subject = $2"
_DOUBT = """
update sso_accounts set refresh_token = coalesce(nullif($2, ''), refresh_token), trouble = $3 where user_id = $1
"""
_LOCK_ACCOUNT = """
select u.id, u.name, u.disabled_at is not null as is_disabled, a.groups
from users u join sso_accounts a on a.user_id = u.id
where a.issuer = $1 and a.subject = $2 and u.password_hash = '' for no key update of u
"""
_LOCK_ADMINISTRATORS = """
select id, admin and disabled_at is null and password_hash <> '' as is_local_admin
from users where admin or id = $1 order by id for no key update
"""
_HOLDER = "select a.issuer from users u left join sso_accounts a on a.user_id = u.id where u.name = $1"
# Some providers give a refresh token only at the first consent.
_CONFIRM = """
with resumed as (update users set suspended_at = null where id = $1)
insert into sso_accounts as a (user_id, issuer, subject, groups, refresh_token, due_at)
values ($1, $2, $3, $4, $5, cluster_time() + $6::interval)
on conflict (user_id) do update set groups = excluded.groups, due_at = excluded.due_at, confirmed_at = cluster_time(),
    refresh_token = coalesce(nullif(excluded.refresh_token, ''), a.refresh_token), trouble = ''
"""
