"""Which file has taken the place of a deleted one."""

import pytest

from cloudverge_protocol.operations import Unlink
from tests.metaserver.audit.conftest import moved
from tests.metaserver.conftest import NOW_NS

pytestmark = pytest.mark.anyio


async def test_a_file_is_followed_through_saves_but_not_out_of_a_share(told, mount, tree, make_identity):
    a, y = tree["a"], tree["y"]
    guest = make_identity(user=2, role="editor", grant=9, root=a, since=1.0)
    second, third = mount.create(a, b"y"), mount.create(a, b"sed")
    await mount.do(moved(mount, a, b"y", a, b"y~", y), second, Unlink(a, b"y~", y, False, NOW_NS))
    assert (await told.log.successors(guest, [y, tree["x"], 999_999])).successors == {y: second.ino}
    await mount.do(third, moved(mount, a, b"sed", a, b"y", third.ino, second.ino))
    await mount.do(moved(mount, a, b"y", 1, b"out", third.ino))
    assert (await told.log.successors(mount.who, [y])).successors == {y: third.ino}
    assert (await told.log.successors(guest, [y])).successors == {}
