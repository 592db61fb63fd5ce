"""The published keys of auth, which verify identity tickets. The metaserver's own keys are in ``ownkeys``.

Auth's keys are fetched at start, once a minute, and when auth's answer to the poll for revocations names other keys.
They are also fetched when a ticket names an unknown key, but at most every few seconds. So tickets with invented key
ids cause no load on auth. The last keys are stored in the database, so that users who are signed in can work while auth
is away.
"""

import asyncio
import ssl
import time
from collections.abc import Callable
from typing import Final

import httpx
import structlog

from cloudverge_auth.keys import KeyRing
from cloudverge_auth.tokens import Identity, VerifiedTokens, kid_of_token, verify_identity
from cloudverge_metaserver.access.authserver import AuthKeys
from cloudverge_metaserver.database.database import Database
from cloudverge_protocol.errors import CloudVergeError, Code, ProtocolFault, Unavailable
from cloudverge_wire.listen import trust_for

_log = structlog.get_logger("cloudverge.metaserver")

REFRESH_S: Final = 60.0
AT_MOST_EVERY_S: Final = 3.0
FETCH_WITHIN_S: Final = 3.0

_KNOW: Final = """
    insert into meta.known_keys (kid, public) select * from unnest($1::text[], $2::text[]) on conflict do nothing
"""  # another metaserver may store them at the same time


class PublishedKeys:
    """Auth's published keys, and the check of identity tickets with them."""

    def __init__(
        self,
        auth_url: str,
        cluster: str,
        database: Database,
        check: Callable[[Identity], None],
        tls: ssl.SSLContext | None = None,
    ) -> None:
        self._url = auth_url.rstrip("/") + "/v1/keys"
        self._cluster, self._database = cluster, database
        self.ring = KeyRing({})
        self._tokens = VerifiedTokens(lambda token, now_s: verify_identity(self.ring, token, cluster, now_s))
        self._client = httpx.AsyncClient(
            timeout=FETCH_WITHIN_S, trust_env=False, verify=trust_for(auth_url, tls)
        )
        self._check = check  # raises if the ticket's right was revoked after it was signed
        self._tried_at = float("-inf")
        self._fetching = asyncio.Lock()

    async def close(self) -> None:
        """Close connections."""
        await self._client.aclose()

    async def identify(self, token: str) -> Identity:
        """The claims of an identity ticket; raises Denied(UNAUTHORIZED)."""
        kid = kid_of_token(token)
        if kid and kid not in self.ring:
            await self.refresh()
        identity = self._tokens.verify(token, time.time())
        self._check(identity)
        return identity

    def check_signature(self, token: str) -> None:
        """Raise Denied(UNAUTHORIZED) if the key of a ticket has been dropped since its connection was opened."""
        self._tokens.verify(token, time.time())

    async def follow(self, listed: AuthKeys | None) -> bool:
        """A job: fetch the keys if auth has listed other keys than the known ones."""
        if listed is not None and listed.published != self.ring.keys.keys():
            async with self._fetching:
                await self._adopt(await self._fetch())
        return False

    async def load(self) -> None:
        """Load the last known keys from the database."""
        async with self._database.connection() as connection:
            rows = await connection.fetch("select kid, public from meta.known_keys")
        self.ring = KeyRing.from_public({row["kid"]: row["public"] for row in rows})

    async def refresh(self) -> bool:
        """Fetch the keys, unless that was tried a moment ago; returns whether keys are known."""
        async with self._fetching:
            if time.monotonic() - self._tried_at < AT_MOST_EVERY_S:
                return bool(self.ring.keys)
            self._tried_at = time.monotonic()
            try:
                await self._adopt(await self._fetch())
            except CloudVergeError as error:
                _log.warning("auth's keys could not be fetched", reason=error.message)
                return False
        return True

    async def _fetch(self) -> KeyRing:
        try:
            response = await self._client.get(self._url)
            response.raise_for_status()
            body = response.json()
        except (httpx.HTTPError, ValueError) as error:
            raise Unavailable(Code.UNREACHABLE, f"{self._url}: {error or type(error).__name__}") from None
        ring = KeyRing.from_json(body)
        if body.get("cluster") != self._cluster:
            raise ProtocolFault(Code.WRONG_CLUSTER, f"auth belongs to cluster {body.get('cluster')!r}")
        return ring

    async def _adopt(self, ring: KeyRing) -> None:
        if ring.to_public() == self.ring.to_public():
            return
        self.ring = ring
        self._tokens.clear()
        public = ring.to_public()
        async with self._database.transaction() as connection:
            await connection.execute("delete from meta.known_keys where kid <> all($1::text[])", list(public))
            await connection.execute(_KNOW, list(public.keys()), list(public.values()))

    async def run(self) -> None:
        """Fetch the keys regularly until cancelled."""
        while True:
            await self.refresh()
            await asyncio.sleep(REFRESH_S if self.ring.keys else AT_MOST_EVERY_S)
