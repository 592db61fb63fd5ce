"""``cv login --browser``: a command shows a code, its user types that on the page, and the command is signed in.

The command only talks to auth, and the browser may be on any machine. So this works over SSH, with every way to sign
in that the page has. The code is typed, and is in no link, so that nobody agrees by a single click.
"""

import secrets
from typing import Final

import asyncpg
import msgspec

from cloudverge_auth import devices, loginrate, signins, steps
from cloudverge_auth.factors import plain
from cloudverge_auth.passwords import hash_of
from cloudverge_auth.signins import Caller, SignIn
from cloudverge_protocol.errors import Code, Refused
from cloudverge_wire.database import connection

LETTERS: Final = "bcdfghjklmnpqrstvwxz"  # as in RFC 8628: no words, and no two that look alike


class Waiting(msgspec.Struct, frozen=True):
    """A command that waits to be signed in. It is stored under its code.

    ``key``: the hash of the token with which the command polls.
    """

    device: str
    address: str
    key: str


class Answer(msgspec.Struct, frozen=True):
    """What a polling command finds under ``Waiting.key``. ``family``: the sign-in that has agreed; 0: none yet."""

    device: str
    family: int = 0


def _expired() -> Refused:
    return Refused(
        Code.NOT_FOUND, "this code is wrong, used or expired: check it, or run cv login --browser again"
    )


async def begin(pool: asyncpg.Pool, device: str, address: str) -> tuple[str, str]:
    """Begin a sign-in; returns the token with which the command polls, and the code that its user types."""
    await loginrate.charge(pool, loginrate.step_charges(address))
    token, code = secrets.token_urlsafe(32), "".join(secrets.choice(LETTERS) for _ in range(8))
    key = hash_of(token).hex()
    await steps.put(pool, key, Answer(device))
    await steps.put(pool, code, Waiting(device, address, key))
    return token, f"{code[:4]}-{code[4:]}".upper()


async def find(pool: asyncpg.Pool, caller: Caller, code: str, *, agree: bool) -> Waiting:
    """The command with this code; with ``agree``, sign it in as the caller. Raises Refused, Denied(FORBIDDEN)."""
    async with connection(pool) as connected:
        await devices.check_lasting(connected, caller)
    charges = loginrate.lookup_charges(caller.user)
    await loginrate.charge(pool, charges)
    waiting = await (steps.take if agree else steps.look)(pool, Waiting, plain(code))
    if waiting is None:
        raise _expired()
    await loginrate.give_back(pool, charges)
    if agree:
        await steps.put(pool, waiting.key, Answer(waiting.device, caller.family))
    return waiting


async def poll(pool: asyncpg.Pool, token: str, spare_token: str = "") -> SignIn | None:
    """Return the new sign-in to the command, only once; None while nobody has agreed. Raises Refused(NOT_FOUND)."""
    key = hash_of(token).hex()
    answer = await steps.look(pool, Answer, key)
    if answer is not None and not answer.family:
        return None
    if answer is None or await steps.take(pool, Answer, key) is None:
        raise Refused(Code.NOT_FOUND, "nobody has confirmed the code in time: run cv login --browser again")
    caller = await signins.caller_of_family(pool, answer.family)
    return await devices.add_device(pool, caller, answer.device, spare_token=spare_token)
