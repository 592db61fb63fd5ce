"""Passkeys (WebAuthn). A passkey replaces both password and code, because its authenticator must verify the user.

A passkey is bound to the host name of the page. Options and credentials are JSON in the form that browsers use. The
library is imported at its first use: it would add a quarter of a second to each start of a cluster.
"""

import ipaddress
import secrets
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime
from typing import Final
from urllib.parse import urlsplit

import asyncpg
import msgspec

from cloudverge_auth import factors, loginrate, signins, steps
from cloudverge_auth.keys import from_b64, to_b64
from cloudverge_auth.signins import Caller, SignIn
from cloudverge_protocol.errors import Code, Denied, NoRoom, Refused
from cloudverge_protocol.ids import UserId
from cloudverge_wire.database import connection, transaction

MAX_PASSKEYS: Final = 20
UNKNOWN: Final = "this passkey belongs to no account here that may sign in: use another one, or your password"


class Passkey(msgspec.Struct, frozen=True):
    """A passkey, for its user."""

    id: int
    name: str
    created_at: datetime


class Challenge(msgspec.Struct, frozen=True):
    """What is stored with a challenge.

    ``user``: the user who is adding a passkey; 0: the challenge is for a sign-in.
    """

    user: int


def origin_of(web_url: str) -> str:
    """The origin at which browsers allow passkeys for this page; "": none.

    Browsers need HTTPS and a name, or localhost.
    """
    parts = urlsplit(web_url)
    host = parts.hostname or ""
    try:
        host = "localhost" if ipaddress.ip_address(host).is_loopback else ""
    except ValueError:
        pass
    if not host or (parts.scheme != "https" and host != "localhost"):
        return ""
    port = "" if parts.port in (None, 443 if parts.scheme == "https" else 80) else f":{parts.port}"
    return f"{parts.scheme}://{host}{port}"


@contextmanager
def _verifying(refusal: Code) -> Iterator[None]:
    """Turn any exception into Denied, because the library also raises the various errors of its parsers."""
    try:
        yield
    except Exception as error:
        raise Denied(refusal, f"the passkey was not accepted ({str(error)[:200]}): try again") from None


class Passkeys:
    """Adds passkeys, and signs in with them. Without an ``origin``, both raise Refused(NOT_SUPPORTED)."""

    def __init__(self, pool: asyncpg.Pool, cluster: str, origin: str) -> None:
        self._pool, self._cluster, self.origin = pool, cluster, origin

    @property
    def _host(self) -> str:
        if not self.origin:
            raise Refused(
                Code.NOT_SUPPORTED, "passkeys need a page with a host name and HTTPS: ask for cv up --url"
            )
        return urlsplit(self.origin).hostname or ""

    async def of_user(self, user: UserId) -> list[Passkey]:
        """The passkeys of a user, the oldest first."""
        async with connection(self._pool) as connected:
            return [Passkey(**dict(row)) for row in await connected.fetch(_LIST, user)]

    async def begin_adding(self, caller: Caller) -> str:
        """The options for ``navigator.credentials.create``."""
        import webauthn
        from webauthn.helpers import structs

        async with factors.changing(self._pool, caller) as connected:
            known = await connected.fetch("select credential from passkeys where user_id = $1", caller.user)
        await loginrate.charge(self._pool, loginrate.step_charges(f"user {caller.user}"))
        options = webauthn.generate_registration_options(
            rp_id=self._host,
            rp_name="CloudVerge",
            user_name=caller.user_name,
            user_id=f"{self._cluster}:{caller.user}".encode(),
            challenge=await self._challenge(caller.user),
            authenticator_selection=structs.AuthenticatorSelectionCriteria(
                resident_key=structs.ResidentKeyRequirement.REQUIRED,
                user_verification=structs.UserVerificationRequirement.REQUIRED,
            ),
            exclude_credentials=[structs.PublicKeyCredentialDescriptor(row[0]) for row in known],
        )
        return webauthn.options_to_json(options)

    async def add(self, caller: Caller, name: str, challenge: str, credential: str) -> tuple[str, ...]:
        """Verify and store a new passkey; returns the recovery codes, if this is the first factor."""
        import webauthn

        host = self._host
        signins.need_proof(caller)
        await self._use(challenge, caller.user)
        with _verifying(Code.FORBIDDEN):
            made = webauthn.verify_registration_response(
                credential=credential, expected_challenge=from_b64(challenge), expected_rp_id=host,
                expected_origin=self.origin, require_user_verification=True,
            )  # fmt: skip
        async with factors.changing(self._pool, caller) as connected:
            before = await factors.of_user(connected, caller.user)
            if before.passkeys >= MAX_PASSKEYS:
                raise NoRoom(Code.QUOTA, f"you have {MAX_PASSKEYS} passkeys, the maximum: remove one first")
            key = (made.credential_id, made.credential_public_key, made.sign_count)
            if await connected.fetchval(_ADD, caller.user, name, *key) is None:
                raise Refused(Code.EXISTS, "this passkey is in use already")
            return await factors.added(connected, caller, before, f"the passkey {name}")

    async def remove(self, caller: Caller, passkey: int) -> None:
        """Remove one of the caller's passkeys; raises Refused(NOT_FOUND, NOT_PERMITTED)."""
        async with factors.changing(self._pool, caller) as connected:
            name = await connected.fetchval(_REMOVE, caller.user, passkey)
            if name is None:
                raise Refused(Code.NOT_FOUND, "you have no passkey with this number")
            await factors.removed(connected, caller, f"the passkey {name}")

    async def begin_sign_in(self, address: str) -> str:
        """The options for ``navigator.credentials.get``. They name no user: the authenticator does."""
        import webauthn
        from webauthn.helpers.structs import UserVerificationRequirement

        await loginrate.charge(self._pool, loginrate.step_charges(address))
        options = webauthn.generate_authentication_options(
            rp_id=self._host,
            challenge=await self._challenge(0),
            user_verification=UserVerificationRequirement.REQUIRED,
        )
        return webauthn.options_to_json(options)

    async def sign_in(self, challenge: str, credential: str, device: str) -> SignIn:
        """Sign in with the browser's answer; raises Denied(UNAUTHORIZED), Refused(NOT_FOUND)."""
        import webauthn

        host = self._host
        await self._use(challenge, 0)
        with _verifying(Code.UNAUTHORIZED):
            answer = webauthn.helpers.parse_authentication_credential_json(credential)
        async with transaction(self._pool) as connected:
            user = await connected.fetchrow(_LOCK_OWNER, answer.raw_id)
            # Read the key in a separate statement, which sees what other transactions committed while we waited for the
            # lock.
            key = await connected.fetchrow("select * from passkeys where credential = $1", answer.raw_id)
            if user is None or key is None:
                raise Denied(Code.UNAUTHORIZED, UNKNOWN)
            with _verifying(Code.UNAUTHORIZED):
                used = webauthn.verify_authentication_response(
                    credential=answer, expected_challenge=from_b64(challenge), expected_rp_id=host,
                    expected_origin=self.origin, credential_public_key=key["public_key"],
                    credential_current_sign_count=key["sign_count"], require_user_verification=True,
                )  # fmt: skip
            await connected.execute(_COUNT, key["id"], used.new_sign_count)
            return await signins.begin(connected, UserId(user["id"]), user["name"], device)

    async def _challenge(self, user: int) -> bytes:
        challenge = secrets.token_bytes(32)
        await steps.put(self._pool, to_b64(challenge), Challenge(user))
        return challenge

    async def _use(self, challenge: str, user: int) -> None:
        if await steps.take(self._pool, Challenge, challenge) != Challenge(user):
            raise Refused(Code.NOT_FOUND, "the request for a passkey has expired: try again")


_LIST = "select id, name, created_at from passkeys where user_id = $1 order by id"
_ADD = """
insert into passkeys (user_id, name, credential, public_key, sign_count) values ($1, $2, $3, $4, $5)
on conflict do nothing returning id
"""
_REMOVE = "delete from passkeys where user_id = $1 and id = $2 returning name"
_LOCK_OWNER = """
select u.id, u.name from users u join passkeys p on p.user_id = u.id
where p.credential = $1 and u.disabled_at is null for no key update of u
"""
_COUNT = "update passkeys set sign_count = $2 where id = $1"
