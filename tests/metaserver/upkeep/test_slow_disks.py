"""A chunkserver with a hard disk can answer each question about its replicas in time."""

from unittest.mock import AsyncMock, Mock

import pytest

from cloudverge_metaserver.upkeep.checks.inventory import Inventory
from cloudverge_metaserver.upkeep.repairs.filehealth import FileHealth
from cloudverge_protocol.errors import Code, Unavailable
from cloudverge_protocol.messages import Place

pytestmark = pytest.mark.anyio

OPENED_IN_TIME = 200  # files; a busy disk needs 50 ms for each, and a request has 10 s
CHUNKS = 450


@pytest.fixture
def answered():
    return []


@pytest.fixture
def links(answered):
    async def call(_place, _kind, request, _reply):
        if len(request.chunks) > OPENED_IN_TIME:
            raise Unavailable(Code.TIMEOUT, "the disk is too slow")
        answered.extend(request.chunks)
        return Mock(states=[Mock()] * len(request.chunks))

    return Mock(call=call)


def rows():
    row = {"server": 1, "host": "disk", "frame_port": 1, "space": 1, "sealed_length": 1}
    return [row | {"chunk": chunk} for chunk in range(CHUNKS)]


async def test_the_inventory_compares_all_replicas(links, answered, monkeypatch):
    monkeypatch.setattr("cloudverge_metaserver.upkeep.checks.inventory.confirms", lambda *_: True)
    connection = AsyncMock()
    connection.__aenter__.return_value.fetch.return_value = rows()
    await Inventory(Mock(connection=lambda: connection), links, Mock()).run()
    assert answered == list(range(CHUNKS))


async def test_the_check_of_files_does_not_call_the_server_absent(links, answered, monkeypatch):
    monkeypatch.setattr("cloudverge_metaserver.upkeep.repairs.filehealth._copy", Mock())
    away = set()
    await FileHealth(Mock(), links, Mock(), Mock(), Mock())._ask(Place(1, "disk", 1), rows(), away)
    assert (answered, away) == (list(range(CHUNKS)), set())
