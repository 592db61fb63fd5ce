"""The limit for the extended attributes of a space."""

import pytest

from cloudverge_protocol import attributelimit
from cloudverge_protocol.attributelimit import weight_of
from cloudverge_protocol.errors import Code
from cloudverge_protocol.operations import Removexattr, Setxattr, Unlink

pytestmark = pytest.mark.anyio


def put(file, name, size):
    return Setxattr(file.ino, name, b"v" * size, 0, 1)


@pytest.fixture
async def limited(world, make_identity, monkeypatch):
    """A mount of a space whose limit is 50,000 bytes."""
    monkeypatch.setattr(attributelimit, "LEAST_BYTES", 0)
    return await world.open(make_identity(quota_bytes=50_000))


async def test_a_mount_is_told_what_the_attributes_weigh_after_each_kind_of_change(limited, world):
    async def told_after(*ops):
        assert (await limited.do(*ops)).refused_code == 0
        return (await world.sessions.renew(limited.who, limited.ref)).attribute_bytes

    file = limited.create(1, b"f")
    assert await told_after(file, put(file, b"a", 5), put(file, b"b", 1)) == weight_of(
        {b"a": b"12345", b"b": b"1"}
    )
    changes = put(file, b"a", 2), Removexattr(file.ino, b"b", 1), put(file, b"cc", 0)
    assert await told_after(*changes) == weight_of({b"a": b"12", b"cc": b""})
    assert await told_after(Unlink(1, b"f", file.ino, False, 1)) == 0


async def test_the_metaserver_takes_what_mounts_have_accepted_up_to_twice_the_limit(limited, world):
    one, two, three = (limited.create(1, name) for name in (b"1", b"2", b"3"))
    reply = await limited.do(
        one, two, three, put(one, b"a", 49_000), put(two, b"a", 49_000), put(three, b"a", 5000)
    )
    assert (len(reply.seqs), reply.refused_code) == (5, Code.QUOTA)
    assert (await limited.do(put(one, b"b", 5000))).refused_code == Code.QUOTA
    assert (await limited.do(put(three, b"a", 4000), put(one, b"a", 49_000))).refused_code == 0
    assert (await limited.do(Removexattr(two.ino, b"a", 1), put(one, b"b", 5000))).refused_code == 0
    await world.sql("update meta.attribute_use set bytes = bytes + 1000000, before_bytes = 1000000")
    assert (await limited.do(put(two, b"a", 5000))).refused_code == 0


async def test_a_space_without_a_quota_has_no_such_limit(mount, monkeypatch):
    monkeypatch.setattr(attributelimit, "LEAST_BYTES", 0)
    file = mount.create(1, b"f")
    assert (await mount.do(file, put(file, b"a", 60_000))).refused_code == 0
