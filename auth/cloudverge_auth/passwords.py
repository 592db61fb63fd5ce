"""Hashes of passwords (argon2id, in threads) and of random secrets (SHA-256).

A password hash needs 64 MiB and 170 ms of CPU, which makes guessing expensive. So hashes never run on the event loop,
and at most ``threads`` at the same time. If ``MAX_WAITING`` calls are waiting, further ones are refused. Checking the
password of an unknown user takes as long as that of a known one.

Refresh tokens, invitations, codes, machine tokens and links are long and random, so a fast hash protects them.
"""

import asyncio
import secrets
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from hashlib import sha256

import argon2

from cloudverge_auth.commonpasswords import is_common, read_list
from cloudverge_protocol.errors import Code, Refused, Unavailable

MAX_WAITING = 64


def hash_of(secret: str) -> bytes:
    """The stored form of a random secret."""
    return sha256(secret.encode()).digest()


class Passwords:
    """Calculates and checks password hashes."""

    def __init__(self, threads: int = 2, hasher: argon2.PasswordHasher | None = None) -> None:
        self._hasher = hasher or argon2.PasswordHasher()
        self._pool = ThreadPoolExecutor(threads, "password")
        self._waiting = 0
        self._dummy = ""
        self._others: list[Passwords] = []

    def apart(self, threads: int) -> Passwords:
        """Another ``Passwords`` with its own threads, so that passwords of links do not delay sign-ins."""
        other = Passwords(threads, self._hasher)
        other._dummy = self._dummy
        self._others.append(other)
        return other

    async def prepare(self) -> None:
        """Calculate the hash that is checked for unknown users."""
        self._dummy = await self.hash(secrets.token_hex())

    async def hash(self, password: str) -> str:
        """A new hash of ``password``; raises Unavailable if too many are waiting."""
        return await self._run(lambda: self._hasher.hash(password))

    async def hash_new(self, password: str, user_name: str = "") -> str:
        """Hash a password that somebody has just chosen; raises Refused(INVALID) if it is a common one."""
        if await self._run(lambda: is_common(password, user_name, read_list())):
            raise Refused(
                Code.INVALID,
                "this password is too common, and easy to guess: choose another one, such as three unrelated words",
            )
        return await self.hash(password)

    async def check(self, known: str | None, password: str) -> bool:
        """Whether ``password`` matches the hash ``known``.

        For an unknown user (None), a dummy hash is checked, so that the duration does not reveal who exists.
        """
        assert self._dummy, "prepare() comes first"
        right = await self._run(lambda: self._matches(known or self._dummy, password))
        return right and known is not None

    def is_outdated(self, known: str) -> bool:
        """Whether the hash was made with weaker parameters than the current ones."""
        return self._hasher.check_needs_rehash(known)

    def _matches(self, known: str, password: str) -> bool:
        try:
            return self._hasher.verify(known, password)
        except argon2.exceptions.VerificationError, argon2.exceptions.InvalidHashError:
            return False

    async def _run[T](self, work: Callable[[], T]) -> T:
        if self._waiting >= MAX_WAITING:
            busy = Unavailable(Code.UNAVAILABLE, "too many sign-ins at once: try again shortly")
            busy.retry_after_s = 2.0
            raise busy
        self._waiting += 1
        try:
            return await asyncio.get_running_loop().run_in_executor(self._pool, work)
        finally:
            self._waiting -= 1

    def close(self) -> None:
        """End the threads."""
        for other in self._others:
            other.close()
        self._pool.shutdown(wait=False, cancel_futures=True)
