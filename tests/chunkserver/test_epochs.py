"""Tickets from before a revocation are refused: they have a lower membership epoch."""

import pytest

from cloudverge_auth.tokens import CHUNK_LIFE_S, LEEWAY_S
from cloudverge_chunkserver.rights import Rights
from cloudverge_protocol.errors import CloudVergeError, Code
from cloudverge_protocol.messages import Epochs, FrameType

pytestmark = pytest.mark.anyio


async def is_refused(client, ticket) -> bool:
    """Whether the server refuses the ticket."""
    try:
        await client.read(5, 0, 4, ticket=ticket)
    except CloudVergeError as error:
        if error.code != Code.UNAUTHORIZED:
            raise
        return True
    return False


def epochs(cluster, spaces, right="control"):
    ticket = cluster.ticket(right, servers=(1,), space=0 if right == "control" else 7, membership_epoch=9)
    return FrameType.EPOCHS, Epochs(ticket, tuple(spaces.items()))


async def test_tickets_of_an_old_epoch_are_refused_on_open_connections_too(cluster):
    await cluster.start(1)
    client = await cluster.client(1, cluster.entry(1, membership_epoch=4))
    await client.append(5, 0, b"mine")
    old, new = (cluster.ticket("read", membership_epoch=epoch) for epoch in (3, 4))
    other = cluster.ticket("append", 6, space=8, membership_epoch=0)
    assert not await is_refused(client, old)
    await client.call(*epochs(cluster, {7: 4}))
    assert await is_refused(client, old)
    assert not await is_refused(client, new)
    await client.append(6, 0, b"theirs", ticket=other)
    with pytest.raises(CloudVergeError) as caught:
        await client.append(5, 4, b"no", ticket=cluster.ticket("append", 5, membership_epoch=3))
    assert caught.value.code == Code.UNAUTHORIZED
    with pytest.raises(CloudVergeError):
        await cluster.client(1, cluster.entry(1, membership_epoch=3))


async def test_an_epoch_never_decreases_and_only_the_metaserver_can_raise_it(cluster):
    await cluster.start(1)
    client = await cluster.client(1, cluster.entry(1, membership_epoch=9))
    await client.append(5, 0, b"mine")
    await client.call(*epochs(cluster, {7: 4}))
    await client.call(*epochs(cluster, {7: 2}))
    assert await is_refused(client, cluster.ticket("read", membership_epoch=3))
    for right in ("read", "append", "enter"):
        with pytest.raises(CloudVergeError) as caught:
            await client.call(*epochs(cluster, {7: 8}, right))
        assert caught.value.code == Code.FORBIDDEN
    assert not await is_refused(client, cluster.ticket("read", membership_epoch=4))


async def test_the_reply_to_a_heartbeat_can_raise_an_epoch(cluster):
    server = await cluster.start(1)
    client = await cluster.client(1, cluster.entry(1, membership_epoch=4))
    await client.append(5, 0, b"mine")
    server.trust(server.home.membership, "", epochs={7: 4})
    assert await is_refused(client, cluster.ticket("read", membership_epoch=3))
    assert not await is_refused(client, cluster.ticket("read", membership_epoch=4))


def test_old_epochs_are_forgotten_when_all_older_tickets_have_expired():
    now_s = 1000.0
    rights = Rights(lambda: now_s)
    rights.raise_floors([(7, 4)])
    rights.raise_floors([(7, 4), (8, 1)])
    assert set(rights._floors) == {7, 8}
    now_s += CHUNK_LIFE_S + LEEWAY_S
    rights.raise_floors([])
    assert set(rights._floors) == {7, 8}
    now_s += LEEWAY_S + 1
    rights.raise_floors([(9, 1)])
    assert set(rights._floors) == {9}


async def test_tickets_that_a_removed_server_was_shown_are_refused_until_it_is_back(cluster):
    server = await cluster.start(1)
    client = await cluster.client(1)
    await client.append(5, 0, b"mine")
    seen, unseen = (cluster.ticket("read", 5, servers=(1, other)) for other in (2, 3))
    assert not await is_refused(client, seen)
    await client.call(FrameType.EPOCHS, Epochs(cluster.ticket("control", space=0), (), (2,)))
    assert await is_refused(client, seen)
    assert not await is_refused(client, unseen)
    with pytest.raises(CloudVergeError) as caught:
        await client.append(5, 4, b"no", ticket=cluster.ticket("append", 5, servers=(2, 1)))
    assert caught.value.code == Code.UNAUTHORIZED
    server.trust(server.home.membership, "", removed=[3])
    assert (await is_refused(client, seen), await is_refused(client, unseen)) == (False, True)
