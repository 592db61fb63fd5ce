"""The steps in which the metaserver replaces its signing key."""

import time

import pytest

from cloudverge_auth.keys import KeyRing
from cloudverge_auth.tokens import kid_of_token
from cloudverge_metaserver.access.authserver import AuthKeys
from cloudverge_metaserver.access.ownkeys import OwnKeys, load_keys
from cloudverge_metaserver.access.tickets import TicketDesk
from cloudverge_protocol.databasekey import is_same_database

pytestmark = pytest.mark.anyio


class Metaserver:
    """The keys of one process."""

    def __init__(self, world):
        self._world, self.of_auth = world, AuthKeys("a", "a", frozenset("a"))

    async def start(self):
        present = await load_keys(self._world.database)
        desk = self.desk = TicketDesk(present.signer, "c" * 32)
        self.keys = OwnKeys(
            self._world.database, present, lambda: self.of_auth, lambda keys: desk.use(keys.signer)
        )
        await self.keys.run()

    async def after(self, seconds):
        """The key that signs, and all published ones."""
        await self._world.sql(
            "update meta.signing_keys set created_at = created_at - k.passed, signs_from = signs_from - k.passed,"
            " retired_at = retired_at - k.passed from (select $1::int * interval '1 s' as passed) k",
            seconds,
        )
        await self.keys.run()
        await self.keys.run()
        return kid_of_token(self.desk.own("metaserver", time.time())), set(self.keys.present.ring.keys)


@pytest.fixture
async def server(world):
    await world.sql("truncate meta.signing_keys, meta.followed_keys")
    made = Metaserver(world)
    await made.start()
    return made


async def test_a_key_of_30_days_is_replaced_in_steps_that_outlast_a_restart(server, world):
    old, ring = await server.after(29 * 86400)
    assert ring == {old}
    signer, ring = await server.after(86400)
    (new,) = ring - {old}
    assert signer == old
    assert await server.after(181) == (new, {old, new})
    await server.start()
    assert await server.after(14 * 60) == (new, {old, new})
    assert await server.after(2 * 60) == (new, {new})
    assert await world.value("select private from meta.signing_keys where kid = $1", old) == b""


async def test_the_cookie_of_a_link_is_valid_as_long_as_its_key_is_published(server):
    cookie = server.keys.seal("link", "sesame", 0)
    server.of_auth = AuthKeys("a", "b", frozenset("ab"))
    await server.after(0)
    await server.after(181)
    assert server.keys.password_in(cookie, "link", 0) == "sesame"
    await server.after(16 * 60)
    assert server.keys.password_in(cookie, "link", 0) == ""


async def test_all_keys_end_when_auth_has_dropped_its_own_even_one_that_waits(server):
    server.of_auth = AuthKeys("a", "b", frozenset("ab"))
    _, old = await server.after(0)
    assert len(old) == 2
    server.of_auth = AuthKeys("c", "c", frozenset("c"))
    await server.start()
    signer, ring = await server.after(7)
    assert ring == {signer}
    assert signer not in old
    assert await server.after(3600) == (signer, ring)


async def test_a_chunkserver_of_any_age_knows_the_database_without_a_common_signing_key(server):
    first = server.keys.present
    server.of_auth = AuthKeys("b", "b", frozenset("b"))
    await server.after(0)
    _, ring = await server.after(7)
    assert server.keys.present.database_key == first.database_key
    told = ring | set(KeyRing.from_public(first.database_key).keys)
    assert is_same_database([first.signer.kid], told)
    assert is_same_database(told, [first.signer.kid])
    assert not is_same_database(["the key of another database"], told)
