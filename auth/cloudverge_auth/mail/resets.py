"""Resets a forgotten password with a mailed link.

A request for a link only joins a queue. So neither its answer nor its duration tells whether the account exists.
Opening a link changes nothing, because mail scanners open it before the user does. The link stands in only for the old
password: the second factor is still needed, and nobody is signed in. Triggers in the database delete the link at each
change of the password, the address or the account's state.
"""

import asyncio
import secrets
import time
from typing import Final

import asyncpg
import msgspec
from asyncpg.pool import PoolConnectionProxy

from cloudverge_auth import audit, epochs, factors, loginrate, signins
from cloudverge_auth.audit import ACCOUNTS, Actor
from cloudverge_auth.mail import addresses, smtp, texts
from cloudverge_auth.mail.mailer import Mailer
from cloudverge_auth.passwords import Passwords, hash_of
from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.ids import DeviceId, UserId
from cloudverge_protocol.typed import user_of
from cloudverge_wire.database import connection, transaction

MAX_WAITING: Final = 200


class Reset(msgspec.Struct, frozen=True):
    """The account behind a valid link."""

    user: UserId
    name: str
    address: str
    factors: factors.Factors


class Requests:
    """The user names and addresses for which somebody wants a link."""

    def __init__(self) -> None:
        self._waiting = asyncio.Queue[str](MAX_WAITING)

    async def add(self, mailer: Mailer, account: str, client: str) -> None:
        """Queue a request for a link.

        ``client``: the IP address of the request. Raises Refused(NOT_SUPPORTED, BUSY).
        """
        await mailer.needed()
        await loginrate.charge(mailer.pool, loginrate.reset_charges(client))
        if self._waiting.full():
            raise Refused(Code.BUSY, "too many messages are waiting: try again in a few minutes")
        self._waiting.put_nowait(user_of(account))

    async def serve_next(self, mailer: Mailer) -> None:
        """Wait for a request, and mail a link for each account that it means."""
        account = await self._waiting.get()
        async with connection(mailer.pool) as connected:
            found = await connected.fetch(_ACCOUNTS, account)
        for user, name, address in found:
            await mailer.charge("reset", address)
            secret = secrets.token_urlsafe(32)
            async with transaction(mailer.pool) as connected:
                await signins.lock_user(connected, user)
                if not await connected.fetchval(_IS_UNCHANGED, user, address):
                    continue
                await addresses.keep_link(connected, user, "reset", address, secret)
            await _send(mailer, user, address, name, secret)


async def _send(mailer: Mailer, user: UserId, address: str, name: str, secret: str) -> None:
    """Mail a link that is stored already, so that it works as soon as the message arrives.

    Earlier links are deleted only if the mail server has accepted the message. If it refuses, the new link is deleted.
    """
    try:
        await mailer.deliver(
            address, await mailer.write(user, texts.reset, name, secret), smtp.IN_BACKGROUND_S
        )
    except smtp.Unconfirmed:
        return
    except Refused:
        ended = "delete from mail_links where hash = $1"
    else:
        ended = _END_EARLIER
    async with connection(mailer.pool) as connected:
        await connected.execute(ended, hash_of(secret))


async def look(pool: asyncpg.Pool, secret: str) -> Reset:
    """The account of a link, which stays unused; raises Refused(NOT_FOUND)."""
    async with connection(pool) as connected:
        return await _find(connected, secret)


async def _find(connected: PoolConnectionProxy, secret: str) -> Reset:
    row = await connected.fetchrow(_FIND, hash_of(secret))
    if row is None:
        raise Refused(Code.NOT_FOUND, "this link was used, replaced, or has expired: ask for a new one")
    return Reset(
        row["user_id"], row["name"], row["address"], await factors.of_user(connected, row["user_id"])
    )


async def finish(mailer: Mailer, passwords: Passwords, secret: str, new: str, code: str) -> None:
    """Set the password, and end all sign-ins. After Denied or Refused(INVALID, BUSY), the link still works."""
    pool = mailer.pool
    found = await look(pool, secret)
    await loginrate.charge(pool, loginrate.step_charges(f"user {found.user}"))
    hashed = await passwords.hash_new(new, found.name)
    actor = Actor(found.user, found.name, DeviceId(0), "")
    async with factors.guessing(pool, found.user, code), transaction(pool) as connected:
        await signins.lock_user(connected, found.user)
        found = await _find(connected, secret)
        # This comes first because of the order of locks: spaces before the log, to which ``factors.check`` may write.
        await epochs.raise_spaces_of_caller(connected, found.user)
        if found.factors.has_any:
            await factors.check(connected, actor, code, time.time())
        await connected.execute("update users set password_hash = $2 where id = $1", found.user, hashed)
        await signins.end_others(connected, found.user, 0, "password")
        await audit.record(connected, actor, ACCOUNTS, "password.recover", found.name)
    await mailer.tell(found.address, await mailer.write(found.user, texts.changed, found.name, "password"))


_ACCOUNTS = """
select user_id, name, address from recipients where name = $1 and has_password
union select user_id, name, address from recipients where lower(address) = $1 and has_password order by 1 limit 5
"""
_IS_UNCHANGED = "select has_password from recipients where user_id = $1 and address = $2"
_END_EARLIER = """
delete from mail_links old using mail_links new
where new.hash = $1 and old.user_id = new.user_id and old.kind = 'reset' and old.until < new.until
"""
_FIND = """
select user_id, name, address from mail_links join recipients using (user_id, address)
where kind = 'reset' and hash = $1 and until > now() and has_password
"""
