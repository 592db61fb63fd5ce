"""The browsers and apps that are signed in. Each is a device of its user in auth, and can be revoked there.

Each device has a random secret: a browser in a cookie, an app as its password. The sign-in is a file named by the hash
of this secret, so the file does not reveal it.

When a device sends a request, auth is asked whether it is still signed in, unless auth has confirmed that within the
last ``CONFIRM_S``. So a revoked device is refused within two seconds.
"""

import hashlib
import re
import secrets
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from string import ascii_letters, digits
from typing import Final, NamedTuple

import trio
from cachetools import LRUCache
from msgspec.structs import replace

from cloudverge_client.account.answers import Grant, Space, Who
from cloudverge_client.account.authserver import AuthClient, Tokens
from cloudverge_client.account.clusteraddress import Endpoints
from cloudverge_client.account.credentials import CredentialFile, Credentials, Suspended
from cloudverge_client.account.entrance import Entrance
from cloudverge_client.account.serverapi import People
from cloudverge_client.account.tokens import SignIn
from cloudverge_client.api.past import Deleter
from cloudverge_host import strictpath
from cloudverge_protocol.errors import CloudVergeError, Code, Denied, Unavailable
from cloudverge_protocol.typed import user_of
from cloudverge_web.deletedshares import DeletedShares

CONFIRM_S: Final = 2.0
# How long a confirmation is trusted while auth does not answer. The tickets of mounts are valid for as long.
TRUST_S: Final = 60.0
KNOWN_MAX: Final = 5000  # in memory
RENEW_DAYS: Final = 10
UNUSED_DAYS: Final = 35  # refresh tokens are valid for 30 days
GRANTS: Final = 1 << 18  # ``Place.number`` of a shared folder is at least this
SECRET_CHARS: Final = 40  # letters and digits, because people copy them to command lines
# The prefix of the secrets of browsers. The secrets of apps lack it, and give no access to the pages.
BROWSER: Final = "web-"


class Place(NamedTuple):
    """A space, or the folder of a grant."""

    space: int
    grant: int = 0

    def __str__(self) -> str:
        return f"g{self.grant}" if self.grant else str(self.space)

    @classmethod
    def of(cls, found: Space | Grant) -> Place:
        """The place of a member or of a guest."""
        return cls(found.id) if isinstance(found, Space) else cls(0, found.id)

    @property
    def number(self) -> int:
        """A small number for apps, which differs for each place of a user."""
        return GRANTS + self.grant % GRANTS if self.grant else self.space % GRANTS


def signed_out() -> Denied:
    """The answer to a browser or app without a valid secret."""
    return Denied(Code.UNAUTHORIZED, "please sign in")


class Device:
    """A signed-in browser or app. ``people`` asks auth and the metaserver in the name of its user."""

    def __init__(self, key: str, people: People) -> None:
        self.key, self.people = key, people
        self.used_s = 0.0
        self.places: Sequence[tuple[Place, Space | Grant]] = ()  # the spaces of the user, at ``listed_s``
        self.given: Sequence[Grant] = ()  # the grants and links in these spaces
        self.listed_s = float("-inf")
        self.deleted_shares = DeletedShares(people)
        self.deleter = Deleter()  # many WebDAV apps delete a folder with one request for each file
        self.is_auth_away = False
        self._who: Who | None = None
        self._confirmed_s = float("-inf")
        self._asking = trio.Lock()

    async def who(self) -> Who:
        """The user. Raises Denied if the device is not signed in any more."""
        self.used_s = trio.current_time()
        if self._who is None or self._is_older_than(CONFIRM_S):
            async with self._asking:
                if self._who is None or self._is_older_than(CONFIRM_S):
                    await self._confirm()
        assert self._who is not None
        return self._who

    def forget_who(self) -> None:
        """Make the next call of ``who`` ask auth again."""
        self._confirmed_s -= CONFIRM_S

    def belongs_to(self, key: str) -> bool:
        """Whether auth has confirmed that the user is the one with this ``Who.key``."""
        return self._who is not None and self._who.key == key

    def _is_older_than(self, limit_s: float) -> bool:
        return trio.current_time() > self._confirmed_s + limit_s

    async def _confirm(self) -> None:
        asked_s = trio.current_time()
        try:
            self._who = await self.people.whoami()
            self._confirmed_s, self.is_auth_away = asked_s, False
        except Unavailable:
            self.is_auth_away = True
            if self._who is None or self._is_older_than(TRUST_S):
                raise


class Devices:
    """All devices of this web server. ``proof``: the join token, with which auth believes the address of a client."""

    def __init__(
        self, folder: Path, auth: AuthClient, endpoints: Endpoints, cluster: str, proof: str = ""
    ) -> None:
        self._folder, self._auth, self._endpoints, self._cluster = folder, auth, endpoints, cluster
        self._proof = proof
        self._known: LRUCache[str, Device] = LRUCache(KNOWN_MAX)

    # --- signing in and out ------------------------------------------------------------------------------

    async def log_in(
        self, user: str, password: str, name: str, address: str, invite: str | None = None
    ) -> str:
        """Sign in a new device; returns its secret. With ``invite``, even an empty one, create the account first."""
        user, entrance = user_of(user), self.entrance(address)
        if invite is None:
            return await self.adopt(user, await entrance.with_password(user, password, name), BROWSER)
        return await self.adopt(user, await entrance.sign_up(user, password, name, invite), BROWSER)

    def entrance(self, address: str) -> Entrance:
        """The ways to sign in, for a browser at this address."""
        proven = {"x-join-token": self._proof, "x-client-address": address} if self._proof else None
        return Entrance(self._auth, proven)

    async def adopt(self, user: str, tokens: Tokens, kind: str = "") -> str:
        """Continue a sign-in that another program has begun; returns the secret of the device.

        ``kind``: ``BROWSER``, or empty for an app.
        """
        secret = kind + "".join(secrets.choice(ascii_letters + digits) for _ in range(SECRET_CHARS))
        device = self._device(_key_of(secret), Credentials(self._cluster, user))
        try:
            await device.people.sign_in.by_tokens(tokens)
            if (await device.who()).user != user:
                raise signed_out()
        except BaseException:
            self._forget(device.key)
            raise
        self._known[device.key] = device
        return secret

    async def end(self, device: Device) -> None:
        """Sign out, and end the device. The secret is not valid any more, also if auth does not answer."""
        try:
            await device.people.log_out(leave=True)
        except CloudVergeError:
            pass
        self._forget(device.key)

    def _forget(self, key: str) -> None:
        self._known.pop(key, None)
        file = CredentialFile(self._folder / key)
        file.remove()
        file.path.with_suffix(".lock").unlink(missing_ok=True)

    # --- finding -----------------------------------------------------------------------------------------

    async def find(self, secret: str) -> tuple[Device, Who]:
        """The device with this secret, and its user. Raises Denied(UNAUTHORIZED)."""
        return await self._of_key(_key_of(secret))

    async def _of_key(self, key: str) -> tuple[Device, Who]:
        device = self._known.get(key)
        if device is None:
            kept = await trio.to_thread.run_sync(CredentialFile(self._folder / key).load)
            if kept is None:
                raise signed_out()
            device = self._known.setdefault(key, self._device(key, replace(kept, refresh_token="")))
        try:
            return device, await device.who()
        except Suspended:
            # Keep the device: its secret works again after the user's next single sign-on.
            raise
        except Denied:
            self._forget(key)
            raise signed_out() from None

    def of_user(self, user: str) -> list[Device]:
        """The devices of a user, by ``Who.key``, that were used lately, the last one first."""
        own = [device for device in self._known.values() if device.belongs_to(user)]
        return sorted(own, key=lambda device: -device.used_s)

    def _device(self, key: str, new: Credentials) -> Device:
        file = CredentialFile(self._folder / key)
        sign_in = SignIn(self._auth, file, new.without_secrets(), device="")
        return Device(key, People(self._auth, sign_in, self._endpoints))

    async def sweep(self) -> None:
        """Delete the expired sign-ins of browsers. Renew those of apps: they last until they are revoked."""
        for path, age_days in await trio.to_thread.run_sync(_ages, self._folder):
            if age_days > UNUSED_DAYS:
                path.unlink(missing_ok=True)
            elif age_days > RENEW_DAYS and re.fullmatch("[0-9a-f]+", path.name):
                with suppress(CloudVergeError):
                    await self._of_key(path.name)


def _ages(folder: Path) -> list[tuple[Path, float]]:
    found = []
    for path in strictpath.glob(folder, "*"):
        with suppress(FileNotFoundError):
            found.append((path, (time.time() - path.stat().st_mtime) / (24 * 3600)))
    return found


def _key_of(secret: str) -> str:
    """The name of the file with the sign-in."""
    hashed = hashlib.sha256(secret.encode(errors="replace")).hexdigest()[:40]
    return f"{BROWSER}{hashed}" if secret.startswith(BROWSER) else hashed
