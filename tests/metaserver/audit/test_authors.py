"""Whose lines the log has, and for how long."""

import pytest

from cloudverge_metaserver.audit.recorder import Auditor
from cloudverge_metaserver.settings import MetaSettings

pytestmark = pytest.mark.anyio


async def test_a_line_names_its_device_even_if_the_session_has_got_another_one_since(world, make_identity):
    first = await world.open(make_identity(device=1))
    await first.do(first.create(1, b"a"))
    second = await world.open(make_identity(device=2), first.cache_id)
    await second.do(second.create(1, b"b"))
    await Auditor(world.database).tell(1)
    lines = await world.sql("select name, device, device_name from meta.audit order by n")
    assert [tuple(line) for line in lines] == [(b"a", 1, "laptop 1"), (b"b", 2, "laptop 2")]


async def test_lines_end_after_two_years_and_never_because_of_the_lines_of_another_user(world, make_identity):
    ann, bob = [await world.open(make_identity(user=user)) for user in (1, 2)]
    await ann.do(ann.create(1, b"too old"), ann.create(1, b"old"))
    await world.sql("update meta.oplog set at = now() - (733 - 2 * seq) * interval '1 day'")
    await bob.do(*(bob.create(1, b"%d" % number) for number in range(500)))
    auditor = Auditor(world.database, MetaSettings.model_fields["audit_days"].default)
    await auditor.catch_up(1)
    while await auditor.run():
        pass
    assert [row[0] for row in await world.sql("select name from meta.audit where user_id = 1")] == [b"old"]
