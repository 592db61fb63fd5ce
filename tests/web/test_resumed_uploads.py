"""Tests for uploads whose browser or app loses the connection, and asks again."""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
import trio
import trio.testing
from fastapi import APIRouter

from cloudverge_client.api.upload import NewFile
from cloudverge_protocol.errors import Code, NoRoom, Refused, Unavailable
from cloudverge_web.devices import Place
from cloudverge_web.nextcloud.chunks import Chunks, Parts
from cloudverge_web.tus import BODY_TYPE, Target, Upload, Uploads, add_upload_routes
from cloudverge_web.visits import Visit

BODY = b"three"


class FullSpace:
    """A new file that takes all its bytes, and then does not fit."""

    size = received = 0
    is_lost = False

    def __init__(self) -> None:
        self.is_finishing, self.may_fail = trio.Event(), trio.Event()

    async def write(self, data: bytes) -> None:
        self.size += len(data)

    async def settle(self) -> None:
        pass

    async def finish(self, *_: object, **__: object) -> None:
        self.is_finishing.set()
        await self.may_fail.wait()
        raise NoRoom(Code.QUOTA, "the quota is used up")

    async def close(self) -> None:
        pass


async def body() -> AsyncIterator[bytes]:
    yield BODY


@pytest.mark.trio
async def test_a_browser_that_asks_again_does_not_take_a_failed_upload_for_a_finished_one():
    uploads, file = Uploads(), FullSpace()
    upload = Upload(Target("ann", lambda: None, ()), file, len(BODY), b"a", None, AsyncExitStack(), 0.0)
    uploads._held["key"] = upload

    async def send() -> None:
        with pytest.raises(NoRoom):
            await uploads.receive(SimpleNamespace(stream=body), "key", upload, 0)

    async def ask() -> None:
        with pytest.raises(Refused):
            await uploads.offset("key", upload)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(send)
        await file.is_finishing.wait()
        nursery.start_soon(ask)
        await trio.testing.wait_all_tasks_blocked()
        file.may_fail.set()


@pytest.mark.trio
async def test_an_app_that_repeats_its_request_begins_one_upload():
    opened = []

    @asynccontextmanager
    async def use(*_: object) -> AsyncIterator[None]:
        opened.append(1)
        try:
            await trio.sleep(0.01)
            yield
        finally:
            opened.pop()

    visit = object.__new__(Visit)
    visit.places = AsyncMock(return_value=[(Place(1), None)])  # type: ignore[method-assign]
    chunks, request = (
        Chunks(None, SimpleNamespace(use=use)),
        SimpleNamespace(state=SimpleNamespace(visit=visit), headers={}),
    )

    async def begin() -> None:
        with suppress(Refused):
            await chunks._begin(request, ("ann", b"web-1"))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(begin)
        nursery.start_soon(begin)
    await chunks._end(("ann", b"web-1"))
    assert opened == []


@pytest.mark.trio
async def test_uploads_that_fail_with_their_first_bytes_do_not_prevent_later_ones(monkeypatch):
    class Away(FullSpace):
        async def settle(self) -> None:
            raise Unavailable(Code.UNAVAILABLE, "the servers do not answer")

    async def begin(*_: object) -> tuple[str, Upload]:
        upload = Upload(target, Away(), len(BODY), b"a", None, AsyncExitStack(), 0.0)
        uploads._held["key"] = upload
        return "key", upload

    uploads, router, target = Uploads(), APIRouter(), Target("ann", lambda: None, ())
    monkeypatch.setattr(uploads, "begin", begin)
    add_upload_routes(router, uploads, ("/upload",), "/uploads", AsyncMock(return_value=target))
    create = next(route.endpoint for route in router.routes if route.path == "/upload")
    with pytest.raises(Unavailable):
        await create(SimpleNamespace(headers={"content-type": BODY_TYPE}, stream=body))
    assert not uploads._held


@pytest.mark.trio
async def test_an_upload_begins_again_after_its_space_was_closed():
    """Its space is closed after an error, for example. An app that goes on with it would fail for ever."""
    closed, visit = SimpleNamespace(is_closed=True), object.__new__(Visit)
    visit.who = SimpleNamespace(key="ann")
    chunks = Chunks(None, None)
    chunks._uploads["ann", b"web-1"] = Parts(closed, AsyncExitStack(), 0.0)
    scope = {"raw_path": b"/web-1/1", "root_path": ""}
    request = SimpleNamespace(scope=scope, method="PROPFIND", state=SimpleNamespace(visit=visit), url=None)
    with pytest.raises(Refused, match="no such upload"):
        await chunks._answer(request)
    assert not chunks._uploads
    uploads, file = Uploads(), NewFile(closed, None, 1, None)
    uploads._held["key"] = Upload(Target("ann", None, ()), file, 9, b"a", None, AsyncExitStack(), 0.0)
    with pytest.raises(Refused, match="no such upload"):
        uploads.find("ann", "key")
