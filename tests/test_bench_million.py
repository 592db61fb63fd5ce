"""The comparison of two sizes reports each limit that is not kept."""

import json

import pytest

from bench.largespace import table


def results(files, **changed):
    rows = {
        name: {"name": name, "files": files, "cpu_s": files / 1000, "pages": files, "mib": {"mount": 90}}
        for name in (*table.LIMITED, "find")
    }
    return table.parse(json.dumps(row | changed.get(name, {})) for name, row in rows.items())


def test_costs_that_follow_the_size_keep_the_limits():
    small, large = results(1000), results(10_000)
    assert table.violations(small, large) == []
    assert "| find | 1.0 → 10.0 | 10.0 | 1,000 → 10,000 | 10.0 | 90 → 90 |" in table.markdown(small, large)


@pytest.mark.parametrize("figures", [{"cpu_s": 16}, {"pages": 16_000}, {"error": "EIO"}])
def test_only_a_limited_row_may_not_grow_faster_or_fail(figures):
    (found,) = table.violations(results(1000), results(10_000, **{table.WAKE: figures, "find": figures}))
    assert found.startswith(table.WAKE)


def test_the_memory_of_the_mount_is_limited_in_every_row():
    (found,) = table.violations(results(1000), results(10_000, find={"mib": {"mount": 201}}))
    assert "201 MiB" in found


def test_a_limited_row_that_was_not_run_is_reported():
    small, large = results(1000), results(10_000)
    del small[table.FSCK], large[table.FSCK]
    assert table.violations(small, large) == [f"{table.FSCK}: it has failed or was not run"]
