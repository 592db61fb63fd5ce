"""The metaserver's signing keys: stored in the database, and replaced without an interruption.

A new key goes to the chunkservers with their heartbeats, and begins to sign ``PUBLISH_AHEAD_S`` later. The old key
stays published until the tickets and the cookies of public links that it has signed have expired. A rotation begins
every ``KEY_LIFE``, and whenever auth has a new key. So ``cv admin rotate-keys`` needs only auth, and reaches a
metaserver that was away.

When auth has dropped its old keys, the metaserver hurries to drop its own, and the same steps take seconds. They are
still separate steps, because no server may get a ticket before it has the key.
"""

from collections.abc import Callable
from datetime import timedelta
from typing import Final, NamedTuple

import structlog

from cloudverge_auth.keys import KeyRing, SigningKey
from cloudverge_metaserver.access.authserver import AuthKeys
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.rows import Connection
from cloudverge_protocol.databasekey import database_key
from cloudverge_wire.linkcookie import LIFE_S, LinkCookies

_log = structlog.get_logger("cloudverge.metaserver")

EVERY_S: Final = 2.5
KEY_LIFE: Final = timedelta(days=30)
PUBLISH_AHEAD_S: Final = 180
RETIRED_FOR_S: Final = LIFE_S + 60
HURRIED_AHEAD_S: Final = 4  # longer than the pause between heartbeats
HURRIED_FOR_S: Final = 2  # time for chunkservers to fetch server tickets with the new key
_SOON: Final = timedelta(seconds=HURRIED_AHEAD_S + HURRIED_FOR_S + 1)

_ALONE: Final = "lock table meta.signing_keys in share row exclusive mode"
_PUBLISHED: Final = """
    select private, signs_from <= now() as signs, coalesce(retired_at < now() + $1::interval, false) as ends_soon,
        created_at < now() - $2::interval as is_old,
        (select kid from meta.signing_keys order by created_at, kid limit 1) as first
    from meta.signing_keys where private <> '' and (retired_at is null or retired_at > now())
    order by signs_from desc, kid
"""
_WAITS: Final = (
    "select exists (select from meta.signing_keys where signs_from > now() and retired_at is null)"
)
_DROP_WAITING: Final = "update meta.signing_keys set retired_at = now() where signs_from > now()"
_RETIRE: Final = """
    update meta.signing_keys set retired_at = least(retired_at, now() + $1::int * interval '1 s') where private <> ''
"""
# A new key is always dated after the first key, even if the clock was set back. The id of the first key identifies the
# database (``database_key``), so that key must stay the oldest.
_INSERT: Final = """
    insert into meta.signing_keys (kid, private, signs_from, created_at)
    select $1, $2, now() + $3::int * interval '1 s', greatest(now(), min(created_at) + interval '1 ms')
    from meta.signing_keys
"""
_ERASE: Final = "update meta.signing_keys set private = '' where retired_at <= now() and private <> ''"
_FOLLOWED: Final = "select oldest, newest from meta.followed_keys"
_FOLLOW: Final = """
    insert into meta.followed_keys (oldest, newest) values ($1, $2)
    on conflict (one) do update set oldest = $1, newest = $2
"""


class KeySet(NamedTuple):
    """The published keys at one time, newest first.

    With ``is_changing``, one of them ends within seconds. With ``is_due``, the newest is older than ``KEY_LIFE``.
    """

    signer: SigningKey
    keys: tuple[SigningKey, ...]
    database_key: dict[str, str]
    is_changing: bool
    is_due: bool

    @property
    def ring(self) -> KeyRing:
        """The public keys."""
        return KeyRing({key.kid: key.private.public_key() for key in self.keys})


async def load_keys(database: Database) -> KeySet:
    """The keys of the cluster. The first metaserver that starts makes one."""
    async with database.connection() as connection:
        rows = await connection.fetch(_PUBLISHED, _SOON, KEY_LIFE)
    if not rows:
        async with database.transaction() as connection:
            await connection.execute(_ALONE)
            if not await connection.fetch(_PUBLISHED, _SOON, KEY_LIFE):
                await _add_key(connection, 0, 0)
        return await load_keys(database)
    keys = tuple(SigningKey.from_bytes(row["private"]) for row in rows)
    signer = next((key for key, row in zip(keys, rows, strict=True) if row["signs"]), keys[-1])
    is_changing = any(row["ends_soon"] for row in rows)
    return KeySet(signer, keys, database_key(rows[0]["first"]), is_changing, rows[0]["is_old"])


class OwnKeys:
    """Rotates the signing keys, in the job ``run``.

    ``of_auth`` returns auth's keys, if they are known. ``use`` is called with the current keys after each pass.
    """

    def __init__(
        self,
        database: Database,
        present: KeySet,
        of_auth: Callable[[], AuthKeys | None],
        use: Callable[[KeySet], None],
    ) -> None:
        self._database, self._of_auth, self._use = database, of_auth, use
        self.present = present
        self._followed: AuthKeys | None = None
        use(present)

    async def run(self) -> bool:
        """Begin a rotation if one is due, and load the keys; returns whether they change soon."""
        of_auth = self._of_auth()
        if of_auth is not None and of_auth != self._followed:
            await self._follow(of_auth)
            self._followed = of_auth
        elif self.present.is_due:
            async with self._database.transaction() as connection:
                await connection.execute(_ALONE)
                await _rotate(connection)
        before, self.present = self.present, await load_keys(self._database)
        self._use(self.present)
        if before.ring.keys.keys() != self.present.ring.keys.keys():
            async with self._database.connection() as connection:
                await connection.execute(_ERASE)
        return self.present.is_changing

    def is_rotating(self) -> bool:
        """Whether a rotation is under way, or a change of auth's keys has not led to one yet."""
        return len(self.present.keys) > 1 or self._of_auth() != self._followed

    async def _follow(self, of_auth: AuthKeys) -> None:
        async with self._database.transaction() as connection:
            await connection.execute(_ALONE)
            known = await connection.fetchrow(_FOLLOWED)
            if known is not None and known["oldest"] != of_auth.oldest:
                await connection.execute(_DROP_WAITING)
                await _add_key(connection, HURRIED_AHEAD_S, HURRIED_FOR_S)
            elif known is not None and known["newest"] != of_auth.newest:
                await _rotate(connection)
            await connection.execute(_FOLLOW, of_auth.oldest, of_auth.newest)

    def seal(self, secret: str, password: str, now_s: float) -> str:
        """Make the cookie that holds a visitor's password for a link (``LinkCookies``), with the current key."""
        return LinkCookies(self.present.signer.to_bytes()).seal(secret, password, now_s)

    def password_in(self, cookie: str, secret: str, now_s: float) -> str:
        """The password in a cookie that one of the published keys has sealed; else ""."""
        keys = self.present.keys if cookie else ()
        found = (LinkCookies(key.to_bytes()).password_in(cookie, secret, now_s) for key in keys)
        return next(filter(None, found), "")


async def _rotate(connection: Connection) -> None:
    """Add a new key, unless a key is already published that has not begun to sign."""
    if not await connection.fetchval(_WAITS):
        await _add_key(connection, PUBLISH_AHEAD_S, RETIRED_FOR_S)


async def _add_key(connection: Connection, ahead_s: int, retired_for_s: int) -> None:
    key = SigningKey.generate()
    await connection.execute(_RETIRE, ahead_s + retired_for_s)
    await connection.execute(_INSERT, key.kid, key.to_bytes(), ahead_s)
    _log.info("a new signing key is published", kid=key.kid, signs_in_s=ahead_s)
