"""Lists the devices of a user, adds and revokes them.

Revoking a device raises the membership epoch of every space that its user can reach, in the same transaction. Servers
that know the new epoch refuse older tickets of the device. Users never see devices of other users.
"""

from datetime import datetime
from typing import TYPE_CHECKING

import asyncpg
import msgspec

from cloudverge_auth import audit, epochs, factors, loginrate, signins
from cloudverge_auth.audit import ACCOUNTS
from cloudverge_auth.signins import Caller, SignIn
from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.ids import DeviceId, UserId
from cloudverge_wire.database import connection, transaction

if TYPE_CHECKING:
    from asyncpg.pool import PoolConnectionProxy


class Device(msgspec.Struct, frozen=True):
    """A device that may sign in."""

    id: DeviceId
    name: str
    created_at: datetime
    seen_at: datetime


async def list_devices(pool: asyncpg.Pool, user: UserId) -> list[Device]:
    """The user's devices, oldest first."""
    async with connection(pool) as connected:
        rows = await connected.fetch(
            "select id, name, created_at, seen_at from devices where user_id = $1 and revoked_at is null order by id",
            user,
        )
    return [Device(DeviceId(row["id"]), row["name"], row["created_at"], row["seen_at"]) for row in rows]


async def add_device(pool: asyncpg.Pool, caller: Caller, name: str, *, is_app: bool = False) -> SignIn:
    """Sign in another device of the caller, such as a browser or an app, without the password.

    Its proof is as old as that of the caller.
    """
    async with transaction(pool) as connected:
        proved_at = await signins.lock_caller(connected, caller)
        if is_app:
            await check_lasting(connected, caller)
        return await signins.begin(connected, caller.user, caller.user_name, name, proved_at)


async def check_lasting(connected: "PoolConnectionProxy", caller: Caller) -> None:
    """Before a browser signs in an app or a command, which will never be asked for a second factor."""
    protection = await factors.of_user(connected, caller.user)
    if protection.has_any or protection.has_sso or protection.is_required:
        signins.need_proof(caller)


async def leave(pool: asyncpg.Pool, caller: Caller) -> None:
    """A browser signs out for good. No epoch rises, because only the web server had its tickets."""
    async with transaction(pool) as connected:
        await signins.lock_user(connected, caller.user)
        if await connected.fetchval(_REVOKE, caller.device, caller.user) is not None:
            await connected.execute(_END_FAMILIES, caller.device, "logout")
            await audit.record(connected, caller, ACCOUNTS, "device.leave", caller.device_name, may_skip=True)


async def sign_out_others(pool: asyncpg.Pool, caller: Caller) -> None:
    """End all other sign-ins of the caller. Their mounts keep what they have not sent."""
    async with transaction(pool) as connected:
        await signins.lock_caller(connected, caller)
        await signins.end_others(connected, caller.user, caller.family, "logout-others")
        await epochs.raise_spaces_of_caller(connected, caller.user)
        await audit.record(connected, caller, ACCOUNTS, "signin.end-others", caller.user_name, may_skip=True)


async def revoke_device(pool: asyncpg.Pool, caller: Caller, device: DeviceId) -> None:
    """Revoke one of the caller's devices permanently; raises Refused(NOT_FOUND, BUSY)."""
    await loginrate.charge(pool, loginrate.revocation_charges(caller.user))
    async with transaction(pool) as connected:
        await signins.lock_user(connected, caller.user)
        name = await connected.fetchval(_REVOKE, device, caller.user)
        if name is None:
            raise Refused(Code.NOT_FOUND, "you have no device with this number")
        await connected.execute(_END_FAMILIES, device, "logout" if device == caller.device else "revoked")
        await epochs.raise_spaces_of(connected, caller.user)
        await audit.record(connected, caller, ACCOUNTS, "device.revoke", name)


_REVOKE = """
update devices set revoked_at = now() where id = $1 and user_id = $2 and revoked_at is null returning name
"""
_END_FAMILIES = """
update families set ended_at = now(), end_reason = $2 where device_id = $1 and ended_at is null
"""
