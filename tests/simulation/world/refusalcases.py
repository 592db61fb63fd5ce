"""Cases about restores on a device whose uploads the servers refuse."""

import time
from contextlib import contextmanager
from functools import partial
from unittest.mock import patch

import pytest
import trio

from cloudverge_client.servers.metaserver import MetaClient
from cloudverge_protocol.errors import Code, NoRoom, Refused
from tests.simulation.world.cases import ask_past

CASES = {}
FIRST, SECOND = b"the first text", b"the second text"
UNSENT = b"a text that the servers refuse"


def case(function):
    for code in (Code.NO_SPACE, Code.QUOTA):
        CASES[f"{function.__name__}_{code.name.lower()}"] = partial(function, code=code)
    return function


async def _devices(world):
    """The laptop has changed docs/a and docs/b, and deleted docs/c, since the returned time."""
    desktop, laptop = await world.start(names=("desktop", "laptop"))
    await laptop.mkdir("docs")
    for name in "abc":
        await laptop.write(f"docs/{name}", FIRST, syncs=True)
    await trio.sleep(65)
    await ask_past(laptop, "snapshot", path="docs", name="first")
    await trio.sleep(1)
    since_s = time.time()
    await trio.sleep(1)
    for name in "ab":
        await laptop.write(f"docs/{name}", SECOND, syncs=True)
    await laptop.unlink("docs/c")
    await laptop.sync()
    await trio.sleep(65)
    await laptop.kill()  # so that it has no open chunk
    await world.mount(laptop)
    return laptop, desktop, since_s


@contextmanager
def _refusing(code):
    async def refuse(*_):
        raise NoRoom(code, "there is no space")

    with patch.object(MetaClient, "allocate", refuse):
        yield


@case
async def refused_uploads_stop_no_history_restore_or_undo(world, code):
    laptop, desktop, since_s = await _devices(world)
    with _refusing(code):
        await laptop.write("new", UNSENT)
        await laptop.write("docs/new", UNSENT)
        versions = (await ask_past(laptop, "history", path="docs/a"))["versions"]
        assert [each["size"] for each in versions[:2]] == [len(SECOND), len(FIRST)]
        await ask_past(laptop, "restore", path="docs")
        await ask_past(laptop, "restore", path="docs/a", name="first")
        assert [await desktop.read(f"docs/{name}") for name in "abc"] == [FIRST, SECOND, FIRST]
        undone = await ask_past(laptop, "undo", path="docs/b", since=since_s, device="laptop", go=True)
        assert (undone["failed"], await desktop.read("docs/b")) == ([], FIRST)
    await trio.sleep(60)
    await laptop.sync()
    assert await desktop.read("docs/new") == UNSENT


@case
async def a_restore_and_an_undo_leave_and_name_files_with_refused_saves(world, code):
    laptop, desktop, since_s = await _devices(world)
    with _refusing(code):
        await laptop.write("docs/a", UNSENT)
        with pytest.raises(Refused, match=r"no space for.*1 is left: /docs/a\."):
            await ask_past(laptop, "restore", path="docs", name="first")
        assert [await desktop.read(f"docs/{name}") for name in "bc"] == [FIRST, FIRST]
        undone = await ask_past(laptop, "undo", path="docs", since=since_s, go=True)
        assert "1 file on this device are not undone" in undone["failed"][0]
        assert undone["failed"][1:] == ["/docs/a: it was changed meanwhile"]
    await trio.sleep(60)
    await laptop.sync()
    assert await desktop.read("docs/a") == UNSENT


@case
async def a_restore_that_waits_behind_a_refused_save_says_so(world, code):
    laptop, desktop, _ = await _devices(world)
    with _refusing(code):
        await laptop.write("docs/saving", UNSENT)
        await laptop.rename("docs/saving", "docs/saved")
        with pytest.raises(NoRoom, match="the servers do not have all of the restore"):
            await ask_past(laptop, "restore", path="docs/a", name="first")
    await trio.sleep(60)
    await laptop.sync()
    assert [await desktop.read(f"docs/{name}") for name in ("a", "saved")] == [FIRST, UNSENT]
