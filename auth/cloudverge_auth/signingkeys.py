"""Auth's signing keys: stored in the database, kept in memory, replaced without an interruption.

If one server refused what another has just signed, a device would take that for the end of its sign-in. So each key
goes through these states, on all auth servers alike:

1. Waiting: it is published, but signs nothing for PUBLISH_AHEAD_S. This is longer than the interval at which other
   servers fetch the keys.
2. Signing: all auth servers of the cluster sign with it.
3. Retired: its successor signs. It stays published until the last token that it signed has expired (RETIRED_FOR).

For example, ``rotate`` publishes key B at 12:00. Key A signs until 12:03, and stays published until 12:19. ``replace``
takes the same steps within seconds, and then deletes the old keys.

While the database is away, the keys in memory are used.
"""

import asyncio
import time
from datetime import timedelta
from typing import NamedTuple

import asyncpg
import structlog

from cloudverge_auth.changes import Changes
from cloudverge_auth.keys import KeyRing, SigningKey
from cloudverge_auth.tokens import ACCESS_LIFE_S
from cloudverge_protocol.errors import Code, Refused, Unavailable
from cloudverge_wire.clusterclock import ClockKeeper
from cloudverge_wire.database import connection
from cloudverge_wire.migrate import locked

PUBLISH_AHEAD_S = 180
RELOAD_S = 0.5
# One step of ``replace``. Within this time, every auth server has reloaded the keys.
HURRIED_STEP_S = 2 * RELOAD_S
LOOK_AT_AGE_S = 60.0
RETIRED_FOR = timedelta(seconds=ACCESS_LIFE_S + 60)

log = structlog.get_logger("cloudverge.auth")


class KeyIds(NamedTuple):
    """The ids of auth's keys. Metaservers watch them, to rotate or replace their own keys when auth does.

    ``newest`` changes with each rotation, ``oldest`` only with ``replace``.
    """

    oldest: str
    newest: str
    published: list[str]


class SigningKeys:
    """The keys that were loaded last."""

    def __init__(self, pool: asyncpg.Pool) -> None:
        self._pool = pool
        self._signer: SigningKey | None = None
        self._ring = KeyRing({})
        # Loads run one at a time, or the late result of an older load could bring back a deleted key.
        self._loading = asyncio.Lock()

    @property
    def signer(self) -> SigningKey:
        """The current signing key."""
        if self._signer is None:
            raise Unavailable(Code.UNAVAILABLE, "no signing key is loaded yet")
        return self._signer

    @property
    def ring(self) -> KeyRing:
        """All published keys."""
        return self._ring

    async def load(self) -> None:
        """Load the keys. If there is none, create the first one."""
        async with self._loading:
            await self._load()

    async def _load(self) -> None:
        async with connection(self._pool) as connected:
            rows = await connected.fetch(_PUBLISHED, RETIRED_FOR)
        if not rows:
            await self._make_first()
            await self._load()
            return
        keys = [(SigningKey.from_bytes(row["private"]), row["signs"]) for row in rows]
        self._ring = KeyRing({key.kid: key.private.public_key() for key, _ in keys})
        # If the clock advances between the statements of a rotation, there is a short time in which no key signs. The
        # fallback must be a published key, because tokens of any other would be refused, which signs everybody out.
        fallback = (
            self._signer if self._signer is not None and self._signer.kid in self._ring else keys[-1][0]
        )
        self._signer = next((key for key, signs in keys if signs), fallback)

    async def _make_first(self) -> None:
        async with locked(self._pool) as connected:
            if not await connected.fetchval(
                "select exists (select from auth.signing_keys where retired_at is null)"
            ):
                await connected.execute(_INSERT, *_row(SigningKey.generate()), timedelta(0))

    async def rotate(self) -> str:
        """Add a new key that will replace the current one soon; returns its kid.

        Raises Refused(BUSY) if another new key is waiting, so that the number of published keys stays small.
        """
        fresh = SigningKey.generate()
        await self._save_clock()
        async with locked(self._pool) as connected:
            await connected.execute(_BRING_FORWARD)
            if await connected.fetchval(
                "select exists (select from auth.signing_keys where signs_from > auth.cluster_time())"
            ):
                raise Refused(
                    Code.BUSY, "another new key takes over within three minutes: try again after that"
                )
            ahead = timedelta(seconds=PUBLISH_AHEAD_S)
            await connected.execute(_RETIRE, ahead)
            await connected.execute(_INSERT, *_row(fresh), ahead)
        await self.load()
        return fresh.kid

    async def replace(self) -> str:
        """Sign with a new key, and drop all others; returns its kid when all auth servers have done so."""
        fresh, step = SigningKey.generate(), timedelta(seconds=HURRIED_STEP_S)
        await self._save_clock()
        async with locked(self._pool) as connected:
            await connected.execute(_DROP_WAITING, step)
            await connected.execute(_RETIRE, step)
            await connected.execute(_INSERT, *_row(fresh), step)
        await asyncio.sleep(2 * HURRIED_STEP_S)
        async with locked(self._pool) as connected:
            await connected.execute(_DROP_OLDER, fresh.kid)
        await self.load()
        await asyncio.sleep(HURRIED_STEP_S)
        return fresh.kid

    async def _save_clock(self) -> None:
        """Save the cluster clock.

        Otherwise a power failure could set it back by hours, and a new key would wait that long.
        """
        async with connection(self._pool) as connected:
            await ClockKeeper("auth").check(connected)

    async def ids(self) -> KeyIds:
        """The ids of the keys. They are read from the database, so that all servers give the same answer."""
        async with connection(self._pool) as connected:
            rows = await connected.fetch(_IDS, RETIRED_FOR)
        return KeyIds(rows[0]["kid"], rows[-1]["kid"], [row["kid"] for row in rows if row["is_published"]])

    async def keep_fresh(self, days: int, changes: Changes) -> None:
        """Load the keys when they may have changed, and replace keys that are ``days`` old (0: never).

        While the database is away, nothing changes.
        """
        looked_s, loaded = time.monotonic(), -1
        while True:
            await asyncio.sleep(RELOAD_S)
            if len(self._ring.keys) == 1:  # during a rotation, time alone changes which keys are valid
                await changes.wait(loaded, LOOK_AT_AGE_S)
            count, loaded = changes.count, -1
            looks = time.monotonic() > looked_s + LOOK_AT_AGE_S
            try:
                if looks:
                    looked_s = time.monotonic()
                    await self.rotate_if_older(timedelta(days=days)) if days else None
                await self.load()
                loaded = count
            except Unavailable:
                if looks:
                    log.info("signing keys not reloaded: the database is away")
            except asyncpg.PostgresError as error:  # if this task ended, dropped keys would stay valid here
                if looks:
                    log.error("signing keys not reloaded", why=str(error))

    async def rotate_if_older(self, age: timedelta) -> None:
        """Replace the keys if the newest one has this age."""
        async with connection(self._pool) as connected:
            await connected.execute(_BRING_FORWARD)
            is_due = await connected.fetchval(
                "select max(created_at) < auth.cluster_time() - $1::interval from signing_keys", age
            )
        if is_due:
            try:
                log.info("signing keys rotated", kid=await self.rotate())
            except Refused:
                log.debug("another server has rotated the keys")


def _row(key: SigningKey) -> tuple[str, bytes]:
    return key.kid, key.to_bytes()


# Newest first; ``signs``: may sign now.
_PUBLISHED = """
select private, signs_from <= auth.cluster_time() and (retired_at is null or retired_at > auth.cluster_time()) as signs
from signing_keys
where retired_at is null or retired_at > auth.cluster_time() - $1::interval
order by signs_from desc, kid
"""
_IDS = """
select kid, retired_at is null or retired_at > auth.cluster_time() - $1::interval as is_published
from signing_keys order by created_at, kid
"""
# Earlier releases stored dates in these columns, instead of cluster time. A key made while the date was far ahead would
# stop all rotation until that date, so its times are moved to the present.
_BRING_FORWARD = """
update auth.signing_keys set created_at = least(created_at, t.now), signs_from = least(signs_from, t.now),
    retired_at = case when retired_at > t.now then t.now else retired_at end
from (select auth.cluster_time() as now) t where greatest(signs_from, retired_at) > t.now + interval '1 day'
"""
_DROP_WAITING = "delete from auth.signing_keys where signs_from > auth.cluster_time() + $1::interval"
_DROP_OLDER = """
delete from auth.signing_keys where created_at < (select created_at from auth.signing_keys where kid = $1)
"""
_INSERT = "insert into auth.signing_keys (kid, private, signs_from) values ($1, $2, auth.cluster_time() + $3::interval)"
_RETIRE = (
    "update auth.signing_keys set retired_at = auth.cluster_time() + $1::interval where retired_at is null"
)
