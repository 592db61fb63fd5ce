"""A sign-in: the access token of one user of one cluster, kept fresh with the refresh token on disk.

Each refresh replaces the refresh token. If a replaced token is used again, auth takes it for stolen and ends the
sign-in. That must not happen by accident, and there are two ways in which it could:

- Ann's mount and her ``cv status`` share one file of credentials, and could both send the same token. So a process
  holds the lock of the file while it reads, refreshes and writes.
- The reply with the new token could be lost. So the client chooses the next token itself, and writes it to disk before
  it sends the request. After a lost reply or a crash, it repeats the same request, which auth allows.

The file is read in a thread, because a keyring may be slow.
"""

import secrets
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from typing import Final

import trio
from msgspec.structs import replace

from cloudverge_client.account.authserver import AuthClient, Tokens
from cloudverge_client.account.credentials import (
    CredentialFile,
    Credentials,
    Expired,
    SignedOut,
    Suspended,
    signed_out_here,
)
from cloudverge_client.account.entrance import Entrance
from cloudverge_client.waiting import RetryPolicy
from cloudverge_host import strictpath
from cloudverge_host.locks import release
from cloudverge_protocol.errors import (
    NEEDS_FACTOR,
    CloudVergeError,
    Code,
    Denied,
    ProtocolFault,
    Unavailable,
)

# An access token is renewed when it has this long left. Even an idle mount makes a request within this time. So it can
# renew with ``prolong``, which needs a valid access token, but keeps the refresh token and so writes to no disk.
ACCESS_LIFE_MIN_S: Final = 90.0
LOCK_WAIT_S: Final = 30.0
LOCK_RETRY: Final = RetryPolicy(0.05)
PASSWORD_BYTES: Final = 32
TOKEN_BYTES: Final = 32


class SignIn:
    """The sign-in of one user. ``new``: the credentials without secrets, for a user who has not signed in yet.

    ``may_sign_up``: the cluster is on this machine, and a missing account is created, with ``invitation`` if necessary.
    ``successor``: the file that ``cv login`` writes. It is used when the sign-in in ``file`` has expired.
    """

    def __init__(
        self,
        auth: AuthClient,
        file: CredentialFile,
        new: Credentials,
        *,
        device: str,
        may_sign_up: bool = False,
        invitation: str = "",
        clock: Callable[[], float] = time.monotonic,
        successor: CredentialFile | None = None,
    ) -> None:
        self._auth = auth
        self._file = file
        self._successor = successor or file
        self._new = new
        self._device = device
        self._may_sign_up = may_sign_up
        self._invitation = invitation
        self._clock = clock
        self._access = ""
        self._access_until = 0.0

    @property
    def cluster(self) -> str:
        """The cluster's id."""
        return self._new.cluster

    @property
    def user(self) -> str:
        """The name of the user."""
        return self._new.user

    @property
    def profile(self) -> Credentials:
        """The credentials without secrets."""
        return self._new

    @property
    def entrance(self) -> Entrance:
        """The client for the ways to sign in that take several requests, such as single sign-on."""
        return Entrance(self._auth)

    @property
    def device(self) -> str:
        """The name of this device at a new sign-in."""
        return self._device

    def rename(self, user: str, file: CredentialFile) -> None:
        """Replace a typed e-mail address by the real user name. Call this before anything is stored."""
        self._new = replace(self._new, user=user)
        self._file = self._successor = file

    async def with_password(self, password: str) -> None:
        """Sign in with a password that the user typed. Only the refresh token is stored."""
        async with self._file_lock():
            await self._keep(self._new, await self._auth.sign_in(self.user, password, self._device))

    async def by_sign_up(self, password: str, invite: str = "") -> None:
        """Create the account with a password that the user typed. Only the refresh token is stored."""
        async with self._file_lock():
            await self._keep(self._new, await self._auth.sign_up(self.user, password, self._device, invite))

    async def by_tokens(self, tokens: Tokens) -> None:
        """Store the tokens of a sign-in that was made in another way, such as in a browser."""
        async with self._file_lock():
            await self._keep(self._new, tokens)

    async def asked[T](self, action: Callable[[str], Awaitable[T]]) -> T:
        """The result of ``action`` with an access token. If auth refuses the token, it is renewed once."""
        try:
            return await action(await self.access_token())
        except Denied as error:
            if error.code != Code.UNAUTHORIZED:
                raise
        self._access = ""
        return await action(await self.access_token())

    async def access_token(self) -> str:
        """A valid access token. Raises Denied(UNAUTHORIZED) when the sign-in has ended."""
        if not self._access or self._clock() > self._access_until:
            async with self._file_lock():
                try:
                    await self._renew()
                except Expired:
                    if strictpath.exists(self._successor.path):
                        self._file = self._successor
                    raise
        return self._access

    async def kept(self) -> Credentials | None:
        """The credentials on disk."""
        return await trio.to_thread.run_sync(self._file.load)

    async def end_here(self) -> None:
        """Remove all secrets from this device."""
        async with self._file_lock():
            await trio.to_thread.run_sync(self._file.save, self._new.without_secrets())

    async def forget_password(self) -> None:
        """Remove the stored password, which ``_renew`` made up for a new account, because it is no longer valid."""
        async with self._file_lock():
            kept = await self.kept()
            if kept is not None:
                await trio.to_thread.run_sync(self._file.save, replace(kept, password=""))

    async def _renew(self) -> None:
        known = await self.kept()
        if known is None:
            if not self._may_sign_up:
                where = self._new.server or f"cluster {self.cluster}"
                raise SignedOut(
                    Code.UNAUTHORIZED,
                    f"{self.user} is not signed in to {where}: run cv login, or cv signup for a new account",
                )
            known = replace(self._new, password=secrets.token_urlsafe(PASSWORD_BYTES))
            self._file.save(known)  # before the account is created, so that its password cannot be lost
        if not await self._prolong(known):
            await self._keep(known, await self._tokens_for(known))

    async def _prolong(self, known: Credentials) -> bool:
        """Try to get an access token without a write to any disk."""
        is_valid = self._access and self._clock() < self._access_until + ACCESS_LIFE_MIN_S
        if not is_valid or not known.refresh_token or known.next_token:
            return False
        try:
            self._use(await self._auth.prolong(self._access, known.refresh_token))
        except CloudVergeError as error:
            if error.code in (Code.TIMEOUT, Code.UNREACHABLE):
                raise
            # Fall back to a refresh. If the sign-in has ended, its refusal says why.
            return False
        return True

    async def _tokens_for(self, known: Credentials) -> Tokens:
        if known.refresh_token:
            known = await self._about_to_trade(known)
            try:
                return await self._auth.refresh(known.refresh_token, known.next_token)
            except Denied as error:
                # Do not fall back to the stored password: that would undo a revocation of this device.
                if error.code in (Code.FORBIDDEN, Code.ACCOUNT_DELETED, Code.ACCOUNT_DELETED_FOR_GOOD):
                    advice = self._advice(known, error.code)
                    raise Denied(Code.FORBIDDEN, f"{error.message}: {advice}") from None
                if error.code == Code.SUSPENDED:
                    raise Suspended(Code.UNAUTHORIZED, error.message) from None
                if known.spare_token:
                    with suppress(Denied):
                        return await self._auth.refresh(known.spare_token, known.next_token)
                if not known.password:
                    raise self._signed_out(
                        known, SignedOut if error.code == Code.FENCED else Expired
                    ) from None
                return await self._by_password(known)
        if not known.password:
            raise signed_out_here(known.user)
        try:
            return await self._auth.sign_up(known.user, known.password, self._device)
        except CloudVergeError as error:
            if error.code == Code.FORBIDDEN and self._invitation:
                return await self._auth.sign_up(known.user, known.password, self._device, self._invitation)
            if error.code != Code.EXISTS:
                raise
        return await self._by_password(known)

    def _advice(self, known: Credentials, refusal: Code) -> str:
        if refusal == Code.FORBIDDEN:
            return f"cv login signs {known.user} in again"
        if refusal == Code.ACCOUNT_DELETED:
            return f"ask for cv admin user restore {known.user}, then sign in and mount again"
        # Never sign up again automatically: a new, empty space in the place of the old one would look like lost files.
        first = f"remove {self._file.path}, then " if known.password else ""
        return f"{first}cv signup makes a new, empty account"

    async def _by_password(self, known: Credentials) -> Tokens:
        """Sign in with the password on disk, which the user may have changed."""
        try:
            return await self._auth.sign_in(known.user, known.password, self._device)
        except Denied as error:
            if error.code in NEEDS_FACTOR:
                raise self._signed_out(known, Expired) from None
            raise self._signed_out(known) if error.code == Code.UNAUTHORIZED else error from None

    async def _about_to_trade(self, known: Credentials) -> Credentials:
        """Choose the next refresh token, and store it before it is sent. A retry then sends the same token."""
        if not known.next_token:
            known = replace(known, next_token=secrets.token_urlsafe(TOKEN_BYTES))
            await trio.to_thread.run_sync(self._file.save, known)
        return known

    @staticmethod
    def _signed_out(known: Credentials, kind: type[SignedOut] = SignedOut) -> Denied:
        where = known.server or f"cluster {known.cluster}"
        return kind(Code.UNAUTHORIZED, f"{known.user} was signed out of {where}: run cv login")

    async def _keep(self, known: Credentials, tokens: Tokens) -> None:
        if tokens.cluster and self.cluster and tokens.cluster != self.cluster:
            raise ProtocolFault(
                Code.WRONG_CLUSTER, f"the auth server now belongs to cluster {tokens.cluster}"
            )
        known = replace(
            known,
            refresh_token=tokens.refresh_token,
            next_token="",
            spare_token=tokens.spare_token or known.spare_token,
            server=self._new.server or known.server,
            folder=self._new.folder or known.folder,
            ca=self._new.ca or known.ca,
            one_address=tokens.one_address,
        )
        self._new = known.without_secrets()
        with trio.CancelScope(shield=True):  # the old token is used up, so the new one must not be lost
            await trio.to_thread.run_sync(self._file.save, known)
        self._use(tokens)

    def _use(self, tokens: Tokens) -> None:
        self._access = tokens.access_token
        self._access_until = self._clock() + tokens.access_expires_s - ACCESS_LIFE_MIN_S

    @asynccontextmanager
    async def _file_lock(self) -> AsyncIterator[None]:
        with trio.move_on_after(LOCK_WAIT_S):
            while not (lock := self._file.try_lock()):  # another process holds it
                await LOCK_RETRY.pause()
        if not lock:
            raise Unavailable(Code.TIMEOUT, f"{self._file.path} has been locked for {LOCK_WAIT_S:g} s")
        with lock:
            try:
                yield
            finally:
                # Unlock explicitly. If the program has forked meanwhile, the child has the file open, so closing it
                # here would not release the lock.
                release(lock.fileno())
