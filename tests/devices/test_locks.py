"""File locks between two devices: only one program at a time has a lock, and it sees what the last one has written."""

import fcntl
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from tests.devices.test_programs import at_once
from tests.fixtures.cluster import SHORT_LEASE
from tests.posix.processes import wait_until_blocked

ROUNDS = 25

COUNT = """
import fcntl, os, struct, sys
path, kind, rounds = sys.argv[1], sys.argv[2], int(sys.argv[3])
OFD_SETLKW = 38

def lock(fd, how):
    if kind == "flock":
        fcntl.flock(fd, how)
    elif kind == "posix":
        fcntl.lockf(fd, how)
    else:
        number = {fcntl.LOCK_EX: fcntl.F_WRLCK, fcntl.LOCK_UN: fcntl.F_UNLCK}[how]
        fcntl.fcntl(fd, OFD_SETLKW, struct.pack("hhqqi4x", number, 0, 0, 0, 0))

fd = os.open(path, os.O_RDWR)
for _ in range(rounds):
    lock(fd, fcntl.LOCK_EX)
    number = int(os.pread(fd, 20, 0))
    os.pwrite(fd, b"%020d" % (number + 1), 0)
    lock(fd, fcntl.LOCK_UN)
"""
HOLD = """
import fcntl, sys, time
file = open(sys.argv[1])
print("asks", file=sys.stderr, flush=True)
fcntl.flock(file, fcntl.LOCK_EX)
print("has it", flush=True)
time.sleep(300)
"""


@pytest.fixture
def start():
    """Start a Python program, which is killed after the test."""
    programs: list[subprocess.Popen[bytes]] = []

    def run(code: str, *arguments: object) -> subprocess.Popen[bytes]:
        words = [sys.executable, "-c", code, *map(str, arguments)]
        programs.append(subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.PIPE))
        return programs[-1]

    yield run
    for program in programs:
        program.kill()
        program.communicate()


def has_lock(program: subprocess.Popen[bytes]) -> bool:
    """Wait until the program has its lock."""
    assert program.stdout is not None
    return program.stdout.readline() == b"has it\n"


@pytest.mark.parametrize("kind", ["flock", "posix", "ofd"])
def test_a_counter_under_a_lock_loses_nothing(pair, start, kind):
    (pair.ann / "counter").write_bytes(b"%020d" % 0)
    programs = [start(COUNT, mount / "counter", kind, ROUNDS) for mount in pair * 2]
    for program in programs:
        _, errors = program.communicate(timeout=120)
        assert not program.returncode, errors.decode()
    for mount in pair:
        assert int((mount / "counter").read_bytes()) == 4 * ROUNDS


def test_a_program_that_is_killed_while_it_waits_does_not_get_the_lock(pair, start):
    (pair.ann / "f").touch()
    holder = start(HOLD, pair.ann / "f")
    assert has_lock(holder)
    waiter = start(HOLD, pair.bob / "f")
    assert waiter.stderr.readline() == b"asks\n"
    wait_until_blocked(waiter.pid)
    with (pair.bob / "f").open() as file, pytest.raises(BlockingIOError):
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)  # this request follows that of the waiter
    for program in (waiter, holder):
        program.kill()
        program.wait(20)
    assert has_lock(start(HOLD, pair.ann / "f"))


def test_the_lock_of_a_device_that_is_killed_is_free_soon(make_cluster, start):
    cluster = make_cluster(1, 1, SHORT_LEASE)
    cluster.up()
    ann, bob = cluster.mount(user="ann"), cluster.mount(user="ann")
    (ann / "f").touch()
    ann.sync()
    assert has_lock(start(HOLD, ann / "f"))
    ann.kill()
    assert not cluster.sql("select 1 from meta.leases where expires_at > meta.now() + interval '2 s'")
    assert has_lock(start(HOLD, bob / "f"))  # the simulation checks how soon


@pytest.mark.parametrize("journal", ["delete", "truncate"])
def test_a_database_is_changed_on_two_devices(pair, journal):
    def add(folder: Path, times: int) -> None:
        with closing(sqlite3.connect(folder / "db", timeout=60, isolation_level=None)) as db:
            db.execute(f"pragma journal_mode={journal}")
            for _ in range(times):
                db.execute("begin immediate")
                (total,) = db.execute("select sum(n) from t").fetchone()
                db.execute("insert into t values (1, ?)", (total,))
                db.execute("commit")

    with closing(sqlite3.connect(pair.ann / "db")) as db:
        db.execute("create table t (n integer, before integer)")
        db.execute("insert into t values (0, 0)")
        db.commit()
    at_once(*(lambda m=mount: add(m.path, 8) for mount in pair * 2))
    for mount in pair:
        with closing(sqlite3.connect(mount / "db")) as db:
            assert db.execute("pragma integrity_check").fetchone() == ("ok",)
            assert db.execute("select sum(n), count(distinct before) from t").fetchone() == (32, 32)


def test_a_database_in_wal_mode_is_refused_on_a_second_device(pair):
    with closing(sqlite3.connect(pair.ann / "db", isolation_level=None)) as db:
        db.execute("pragma journal_mode=wal")
        db.execute("create table t (n integer)")
        db.execute("insert into t values (1)")
        with (
            closing(sqlite3.connect(pair.bob / "db", timeout=0.5)) as other,
            pytest.raises(sqlite3.OperationalError),
        ):
            other.execute("insert into t values (2)")
        db.execute("insert into t values (3)")
    for mount in pair:
        with closing(sqlite3.connect(mount / "db")) as db:
            assert db.execute("pragma integrity_check").fetchone() == ("ok",)
            assert db.execute("select sum(n) from t").fetchone() == (4,)
