"""The first line of ``cv status``, for every way in which mounts can stand."""

import pytest

from cloudverge_cli.commands.verdict import problems_of, verdict

MIB = 1024 * 1024
UP = {"label": "chunkserver:1", "state": "up"}


def a_mount(**facts):
    idle = {"mountpoint": "/home/ann/cloud", "pending_files": 0, "pending_bytes": 0, "pending_entries": 0}
    return idle | {"degraded": [], "right_ended": "", "servers": [UP, UP, UP]} | facts


@pytest.mark.parametrize(
    ("mounts", "said"),
    [
        ([], "nothing is mounted; cvmount DIR mounts your space"),
        ([a_mount()], "all is well: everything is uploaded"),
        ([a_mount(), a_mount()], "all is well: everything is uploaded"),
        (
            [a_mount(), a_mount(pending_files=1, pending_bytes=3 * MIB, pending_entries=2)],
            "all is well: uploading 1 file (3.0 MiB) and 2 changes at /home/ann/cloud",
        ),
        ([a_mount(used_bytes=9 * MIB, quota_bytes=10 * MIB)], "all is well: everything is uploaded"),
        ([a_mount(servers=[UP, UP | {"state": "full"}])], "all is well: everything is uploaded"),
    ],
)
def test_all_is_well(mounts, said):
    assert verdict(mounts) == (True, said)


@pytest.mark.parametrize(
    ("facts", "said"),
    [
        ({"degraded": ["the cache folder is full"]}, "the cache folder is full"),
        ({"has_unreadable_files": True}, "some files cannot be read: cv doctor /home/ann/cloud lists them"),
        ({"unknown": "no answer"}, "it is not known yet whether your files can be read: no answer"),
        (
            {"servers": [UP | {"label": "storage node 1 (chunkserver-2)", "clock_ahead_s": -20.2}]},
            "the clock of storage node 1 (chunkserver-2) is 20 s behind: synchronize it",
        ),
        (
            {
                "servers": [UP, UP | {"label": "chunkserver:2", "state": "silent"}],
                "degraded": ["uploading is slow"],
            },
            "1 of 2 storage servers do not answer: start chunkserver:2 again, "
            "or see cv remove-node --dead if the data is gone",
        ),
        (
            {"servers": [UP | {"state": "full"}]},
            "all storage servers are full: delete files, see what cv backups lists, or add a server (cv add-node)",
        ),
        (
            {"used_bytes": 10 * MIB, "quota_bytes": 10 * MIB},
            "10.0 MiB of your 10.0 MiB are used: delete files, or ask for a larger quota",
        ),
        (
            {"is_away": True, "degraded": ["offline since 10:02"], "used_bytes": MIB, "quota_bytes": MIB},
            "offline since 10:02",
        ),
        (
            {"right_ended": "your access has ended", "degraded": ["your access has ended"], "servers": []},
            "your access has ended",
        ),
    ],
)
def test_the_most_important_problem_comes_first(facts, said):
    assert verdict([a_mount(**facts)]) == (False, f"/home/ann/cloud: {said}")


def test_the_operator_is_told_of_full_servers_if_too_few_others_have_room():
    full = [{"label": f"chunkserver:{number}", "state": "full"} for number in (2, 3)]
    assert problems_of({"servers": [UP, UP, *full], "degraded": [], "most_copies": 2}) == []
    (problem,) = problems_of({"servers": [UP, *full], "degraded": [], "most_copies": 2})
    assert problem.startswith("some storage servers are full (chunkserver:2, chunkserver:3)")


def test_problems_of_other_mounts_are_counted():
    bad = a_mount(degraded=["the cache folder is full"])
    assert verdict([a_mount(), bad, bad]).text.endswith("the cache folder is full (and 1 more, see below)")
