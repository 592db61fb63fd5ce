"""Uploads over existing files, on a server in memory."""

from types import SimpleNamespace

import pytest
import trio

from cloudverge_client.api.contenttags import NO_SHORT_TAGS, ContentTags, Cutoff
from cloudverge_client.api.files import Files
from cloudverge_client.api.upload import NewFile
from cloudverge_client.space.revoked import Eviction
from cloudverge_protocol.errors import CloudVergeError, Code
from cloudverge_protocol.operations import CloneRange, Setattr
from cloudverge_web.cutoffs import Cutoffs
from tests.web import test_two_browsers

pytestmark = pytest.mark.trio
mounts = test_two_browsers.mounts


@pytest.fixture
def files(mounts):
    return Files(SimpleNamespace(eviction=Eviction(), vfs=mounts.vfs), 1)


async def save(files, data):
    new = await NewFile.begin(files, await files.find(()))
    try:
        await new.write(data)
        return await new.finish(b"f", 255)
    finally:
        await new.close()


@pytest.mark.parametrize("refused", [Setattr, CloneRange])
async def test_a_save_that_the_server_refuses_fails_and_leaves_the_file_whole(mounts, files, refused):
    await save(files, b"the old text")
    refusals = [(Code.QUOTA, "no")]
    mounts.server.refuse = lambda entry: refusals.pop() if refusals and type(entry.op) is refused else None
    with pytest.raises(CloudVergeError):
        await save(files, b"new")
    await mounts.settle()
    async with files.opened(await files.find((b"f",))) as fh:
        assert await files.fs.read(fh, 0, 100) == b"the old text"


async def test_a_file_keeps_the_tag_of_an_older_version_until_it_changes(files):
    old = await save(files, b"AAAA")
    short, ledger = f"{old.ino:x}-ff-4", files.fs.ledger
    tags = ContentTags(ledger, Cutoff(old.ctime_ns + 1, old.version))
    assert tags.tag(old) == short
    assert ContentTags(ledger, Cutoff(old.ctime_ns + 1, old.version - 1)).tag(old) != short  # a slow clock
    assert tags.tag(await save(files, b"BBBB")) != short


async def test_the_cutoff_for_old_tags_does_not_move_with_a_restart(tmp_path):
    first = await Cutoffs(tmp_path / "old", was_used=True).of(1, 10)
    assert first.seq == 10
    assert await Cutoffs(tmp_path / "old", was_used=True).of(1, 20) == first
    for was_used in (False, True):
        assert await Cutoffs(tmp_path / "new", was_used=was_used).of(1, 10) == NO_SHORT_TAGS


async def test_a_save_that_waits_for_the_servers_ends_with_the_right(mounts, files, monkeypatch):
    eviction = files.space.eviction

    async def lose_the_right(*_):
        eviction.reason = "your right has ended"
        for scope in eviction._waiting:
            scope.cancel()
        assert eviction._waiting, "it would wait for a sender that has stopped"
        await trio.sleep_forever()

    root = await files.find(())
    monkeypatch.setattr(files.fs.barriers, "fsync", lose_the_right)
    with pytest.raises(CloudVergeError, match="your right has ended"):
        await files.store(root)
