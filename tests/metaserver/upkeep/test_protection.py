"""What the metaserver knows about complete backups, and about the disks of its chunkservers."""

from types import SimpleNamespace

import pytest

from cloudverge_metaserver.chunks.placement import ServerState
from cloudverge_metaserver.upkeep.backups import complete_backups, is_on_one_disk


def server(disk, *, silent=False, is_known=True):
    return SimpleNamespace(
        state=ServerState(1, "host", 1, "", 0, disk=disk, silent=silent), is_known=is_known
    )


@pytest.mark.parametrize(
    ("rows", "expected"),
    [
        ([server("boot:1")], True),
        ([server("boot:sda/1"), server("boot:sda/2")], True),
        ([server("boot:sda/1"), server("boot:sdb/2")], False),
        ([server("boot:1"), server("boot:1", silent=True)], True),
        ([server("boot:1"), server("boot:2"), server("earlier:1", silent=True)], False),
        ([server("boot:1"), server("earlier:1", silent=True)], None),
        ([server("boot:1"), server("earlier:1", is_known=False)], None),
        ([server("boot:1"), server("")], None),
        ([server(""), server("")], None),
        ([], None),
    ],
)
def test_only_servers_that_report_prove_a_second_disk(rows, expected):
    assert is_on_one_disk(rows) is expected


@pytest.mark.anyio
@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ("running_at = null", set()),
        ("running_at = now() - interval '20 s'", {"is_running"}),
        ("running_at = now() - interval '61 s'", {"is_failing"}),
        ("trouble = 'the disk is full'", {"is_failing"}),
        ("history = 'another one'", {"is_paused"}),
    ],
)
async def test_the_row_tells_whether_backups_run_fail_or_are_paused(world, change, expected):
    assert not (await complete_backups(world.database)).is_set_up
    await world.sql("insert into meta.offsite (target, history) select '/b', history from public.cluster")
    try:
        await world.sql(f"update meta.offsite set {change}")
        found = await complete_backups(world.database)
    finally:
        await world.sql("delete from meta.offsite")
    assert (found.is_set_up, found.age_s) == (True, None)
    assert {name for name in ("is_running", "is_failing", "is_paused") if getattr(found, name)} == expected
