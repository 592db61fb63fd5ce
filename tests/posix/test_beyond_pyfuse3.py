"""Features that only the direct binding supports, on a real mount."""

import ctypes
import errno
import fcntl
import mmap
import os
import signal
import stat
import struct
import subprocess
import sys
import time
from pathlib import Path

import pytest

from tests.fixtures.libc import copy_file_range
from tests.fixtures.waiting import wait_until
from tests.posix.processes import wait_until_blocked

MIB = 1 << 20
KEEP_SIZE, PUNCH_HOLE, ZERO_RANGE = 1, 2, 16
F_OFD_SETLK = 37
AT_FDCWD, AT_SYMLINK_FOLLOW, AT_EMPTY_PATH = -100, 0x400, 0x1000
libc = ctypes.CDLL(None, use_errno=True)


@pytest.fixture(scope="session")
def fuse() -> str:
    return "direct"


def called(result: int) -> int:
    if result < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
    return result


def fallocate(fd: int, mode: int, offset: int, length: int) -> None:
    called(libc.fallocate(fd, mode, ctypes.c_int64(offset), ctypes.c_int64(length)))


def opened(path: Path, flags: int = os.O_RDWR | os.O_CREAT) -> int:
    return os.open(path, flags, 0o644)


def python(*lines: str) -> subprocess.Popen:
    """Run Python code in another process. It can print a line when it has reached a certain point."""
    return subprocess.Popen([sys.executable, "-c", "\n".join(lines)], stdout=subprocess.PIPE, text=True)


# --- ranges ---------------------------------------------------------------------------------------------------


def test_holes_can_be_punched_and_found(shared):
    data = os.urandom(4 * MIB)
    fd = opened(shared / "holes")
    os.write(fd, data)
    fallocate(fd, PUNCH_HOLE | KEEP_SIZE, MIB, MIB)
    fallocate(fd, ZERO_RANGE, 3 * MIB, 100)
    expected = data[:MIB] + bytes(MIB) + data[2 * MIB : 3 * MIB] + bytes(100) + data[3 * MIB + 100 :]
    assert os.pread(fd, 4 * MIB, 0) == expected
    assert os.lseek(fd, 0, os.SEEK_HOLE) == MIB
    assert os.lseek(fd, MIB, os.SEEK_DATA) == 2 * MIB
    os.fsync(fd)
    assert os.pread(fd, 4 * MIB, 0) == expected
    with pytest.raises(OSError, match=os.strerror(errno.ENXIO)):
        os.lseek(fd, 4 * MIB, os.SEEK_DATA)
    os.close(fd)


def test_bytes_written_through_a_memory_map_are_not_a_hole(shared):
    """The kernel writes these bytes back later. A child process would cause this at once, so the test starts none."""
    writer, reader = opened(shared / "mapped"), opened(shared / "mapped", os.O_RDONLY)
    os.truncate(writer, 2 * MIB)
    assert os.lseek(writer, 0, os.SEEK_HOLE) == 0
    with mmap.mmap(writer, 0) as mapped:
        mapped[MIB:] = b"x" * MIB
        assert os.lseek(reader, 0, os.SEEK_DATA) <= MIB
        assert os.lseek(reader, MIB, os.SEEK_HOLE) == 2 * MIB
    os.close(writer)
    os.close(reader)


def test_allocated_space_reads_as_zeroes_and_changes_the_size_on_request(shared):
    fd = opened(shared / "room")
    fallocate(fd, 0, 0, 3 * MIB)
    assert os.fstat(fd).st_size == 3 * MIB
    assert os.pread(fd, 10, 2 * MIB) == bytes(10)
    fallocate(fd, KEEP_SIZE, 3 * MIB, MIB)
    assert os.fstat(fd).st_size == 3 * MIB
    with pytest.raises(OSError, match=os.strerror(errno.EOPNOTSUPP)):
        fallocate(fd, 8, 0, MIB)  # FALLOC_FL_COLLAPSE_RANGE
    os.close(fd)


def test_copy_file_range_shares_bytes_and_later_writes_are_separate(shared):
    data = os.urandom(3 * MIB)
    (shared / "source").write_bytes(data)
    source, copy = opened(shared / "source"), opened(shared / "copy")
    done = 0
    while done < 2 * MIB:
        done += copy_file_range(source, copy, 2 * MIB - done, MIB // 2 + done, 77 + done)
    os.pwrite(source, b"changed", MIB)
    assert os.pread(copy, 3 * MIB, 77) == data[MIB // 2 : MIB // 2 + 2 * MIB]
    os.close(source)
    os.close(copy)


def test_cp_makes_a_reflink_of_a_large_file_at_once(shared_mount, shared):
    (shared / "large").write_bytes(os.urandom(64 * MIB))
    shared_mount.sync()
    started = time.monotonic()
    subprocess.run(["cp", "--reflink=auto", shared / "large", shared / "twin"], check=True)
    took = time.monotonic() - started
    assert (shared / "twin").read_bytes() == (shared / "large").read_bytes()
    print(f"\ncp of 64 MiB took {took * 1000:.0f} ms")


def test_a_file_written_in_small_pieces_is_read_in_large_ones(shared):
    path = shared / "ragged"
    data = os.urandom(8 * MIB)
    with path.open("wb", buffering=0) as file:
        for at in range(0, len(data), 10_240):
            file.write(data[at : at + 10_240])
    started = time.monotonic()
    assert path.read_bytes() == data
    first = time.monotonic() - started
    assert path.read_bytes() == data
    print(f"\nread after it was written in {first * 1000:.0f} ms")


# --- files without a name, attributes -------------------------------------------------------------------------


def test_a_file_without_a_name_can_get_one_and_is_deleted_otherwise(shared):
    fd = os.open(shared, os.O_TMPFILE | os.O_RDWR, 0o640)
    os.write(fd, b"born nameless")
    assert os.fstat(fd).st_nlink == 0
    assert os.listdir(shared) == []
    own = f"/proc/self/fd/{fd}".encode()
    called(libc.linkat(AT_FDCWD, own, AT_FDCWD, bytes(shared / "named"), AT_SYMLINK_FOLLOW))
    os.close(fd)
    assert (shared / "named").read_bytes() == b"born nameless"
    assert stat.S_IMODE((shared / "named").stat().st_mode) == 0o640
    secret = os.open(shared, os.O_TMPFILE | os.O_WRONLY | os.O_EXCL, 0o600)
    own = f"/proc/self/fd/{secret}".encode()
    with pytest.raises(OSError, match=os.strerror(errno.ENOENT)):
        called(libc.linkat(AT_FDCWD, own, AT_FDCWD, bytes(shared / "no"), AT_SYMLINK_FOLLOW))
    os.close(secret)


def test_statx_has_the_time_of_creation(shared):
    before = time.time() - 1
    (shared / "born").touch()
    told = subprocess.run(["stat", "-c", "%W", shared / "born"], capture_output=True, text=True, check=True)
    assert before <= float(told.stdout) + 1 <= time.time() + 2


def test_extended_attributes_respect_create_and_replace(shared):
    path = shared / "tagged"
    path.touch()
    with pytest.raises(OSError, match=os.strerror(errno.ENODATA)):
        os.setxattr(path, "user.a", b"1", os.XATTR_REPLACE)
    os.setxattr(path, "user.a", b"1", os.XATTR_CREATE)
    with pytest.raises(FileExistsError):
        os.setxattr(path, "user.a", b"2", os.XATTR_CREATE)
    os.setxattr(path, "user.a", b"3", os.XATTR_REPLACE)
    assert os.getxattr(path, "user.a") == b"3"


def test_access_control_lists_are_stored_shown_and_inherited(shared):
    folder, file = shared / "folder", shared / "file"
    folder.mkdir()
    file.touch()
    file.chmod(0o640)
    subprocess.run(["setfacl", "-m", "u:1234:rw", file], check=True)
    assert stat.S_IMODE(file.stat().st_mode) == 0o660, "the group's bits show the mask"
    file.chmod(0o600)
    assert "user:1234:rw-\t#effective:---" in listed(file).replace("\t\t", "\t")
    subprocess.run(["setfacl", "-d", "-m", "u:1234:rwx", folder], check=True)
    (folder / "child").touch()
    assert "user:1234:rwx" in listed(folder / "child")
    subprocess.run(["setfacl", "-b", file], check=True)
    assert "1234" not in listed(file)


def listed(path: Path) -> str:
    return subprocess.run(
        ["getfacl", "-cpn", path], capture_output=True, text=True, check=True
    ).stdout.replace("\t\t\t", "\t")


@pytest.mark.skipif(os.getuid() != 0, reason="plays other users")
def test_access_control_lists_are_enforced(owned):
    file = owned / "file"
    file.write_text("for 1234 only")
    file.chmod(0o600)
    subprocess.run(["setfacl", "-m", "u:1234:r", file], check=True)
    for uid, may in ((1234, True), (1235, False)):
        ended = subprocess.run(["cat", file], capture_output=True, user=uid, group=uid, extra_groups=[])
        assert (ended.returncode == 0) == may, uid


# --- locks ----------------------------------------------------------------------------------------------------


def test_a_locked_range_is_released_by_close_and_by_the_end_of_the_process(shared):
    path = shared / "locked"
    fd = opened(path)
    fcntl.lockf(fd, fcntl.LOCK_EX, 10, 0)
    wanting = (
        "import fcntl, os",
        f"fd = os.open({str(path)!r}, os.O_RDWR)",
        "fcntl.lockf(fd, fcntl.LOCK_EX | fcntl.LOCK_NB, 10, 10)",
        "print('beside', flush=True)",
        "fcntl.lockf(fd, fcntl.LOCK_EX, 10, 0)",
        "print('mine', flush=True)",
        "import time; time.sleep(60)",
    )
    other = python(*wanting)
    assert other.stdout.readline() == "beside\n"
    wait_until_blocked(other.pid)
    os.close(os.open(path, os.O_RDWR))  # closing any descriptor releases all locks of the process
    assert other.stdout.readline() == "mine\n"
    with pytest.raises(BlockingIOError):
        fcntl.lockf(fd, fcntl.LOCK_EX | fcntl.LOCK_NB, 10, 0)
    whose = fcntl.fcntl(fd, fcntl.F_GETLK, struct.pack("hhqqi4x", fcntl.F_WRLCK, 0, 0, 10, 0))
    assert struct.unpack("hhqqi4x", whose)[4] == other.pid
    other.kill()
    other.wait(30)
    other.stdout.close()
    fcntl.lockf(fd, fcntl.LOCK_EX, 0, 0)
    os.close(fd)


def test_any_signal_ends_the_wait_for_a_lock(shared):
    path = shared / "contended"
    fd = opened(path)
    fcntl.flock(fd, fcntl.LOCK_EX)
    other = python(
        "import fcntl, os, signal",
        "def alarm(*_): raise TimeoutError",
        "signal.signal(signal.SIGALRM, alarm)",
        f"fd = os.open({str(path)!r}, os.O_RDWR)",
        "try: print('asks', flush=True); fcntl.flock(fd, fcntl.LOCK_EX)",
        "except TimeoutError: print('gave up', flush=True)",
    )
    assert other.stdout.readline() == "asks\n"
    wait_until_blocked(other.pid)
    other.send_signal(signal.SIGALRM)
    assert other.communicate(timeout=20)[0] == "gave up\n"
    os.close(fd)


def test_open_file_descriptions_have_their_own_locks(shared):
    path = shared / "described"
    first, second = opened(path), opened(path)
    whole = struct.pack("hhqqi4x", fcntl.F_WRLCK, 0, 0, 0, 0)
    fcntl.fcntl(first, F_OFD_SETLK, whole)
    with pytest.raises(BlockingIOError):
        fcntl.fcntl(second, F_OFD_SETLK, whole)
    os.close(os.open(path, os.O_RDWR))  # these locks stay, unlike those of a process
    with pytest.raises(BlockingIOError):
        fcntl.fcntl(second, F_OFD_SETLK, whole)
    os.close(first)

    def gets_the_lock():  # the kernel reports the close of a file a moment later
        try:
            fcntl.fcntl(second, F_OFD_SETLK, whole)
        except BlockingIOError:
            return False
        return True

    wait_until(gets_the_lock, 20, "the lock ends with its open file")
    os.close(second)


def test_a_deadlock_of_two_processes_is_reported(shared):
    path = shared / "deadlock"
    fd = opened(path)
    fcntl.lockf(fd, fcntl.LOCK_EX, 1, 0)
    other = python(
        "import fcntl, os",
        f"fd = os.open({str(path)!r}, os.O_RDWR)",
        "fcntl.lockf(fd, fcntl.LOCK_EX, 1, 1)",
        "print('second', flush=True)",
        "fcntl.lockf(fd, fcntl.LOCK_EX, 1, 0)",
        "print('both', flush=True)",
    )
    assert other.stdout.readline() == "second\n"
    wait_until_blocked(other.pid)
    fcntl.lockf(fd, fcntl.LOCK_EX, 1, 5)  # the mount takes this request after that of the other process
    with pytest.raises(OSError, match=os.strerror(errno.EDEADLK)):
        fcntl.lockf(fd, fcntl.LOCK_EX, 1, 1)
    fcntl.lockf(fd, fcntl.LOCK_UN, 1, 0)
    assert other.communicate(timeout=20)[0] == "both\n"
    os.close(fd)


# --- signals --------------------------------------------------------------------------------------------------


def test_a_killed_program_ends_at_once_though_the_servers_are_stopped(new_mount, cluster):
    mount = new_mount()
    (mount.path / "cold").write_bytes(os.urandom(4 * MIB))
    mount = cluster.remount_cold(mount)
    pids = [cluster.server(name)["pid"] for name in cluster.chunkservers()]
    for pid in pids:
        os.kill(pid, signal.SIGSTOP)
    try:
        reader = python(
            f"import os; fd = os.open({str(mount.path / 'cold')!r}, os.O_RDONLY)",
            "print('opened', flush=True); os.read(fd, 1 << 17)",
        )
        writer = python(
            f"import os; fd = os.open({str(mount.path / 'new')!r}, os.O_CREAT | os.O_WRONLY)",
            "os.write(fd, b'x' * 1000); print('written', flush=True); os.fsync(fd)",
        )
        assert writer.stdout.readline() == "written\n"
        assert reader.stdout.readline() == "opened\n"
        for process in (reader, writer):
            wait_until_blocked(process.pid, "SD")
            process.send_signal(signal.SIGCHLD)  # these programs ignore this signal
            time.sleep(0.3)
            assert process.poll() is None
            process.kill()
            assert process.wait(5) == -signal.SIGKILL  # the mount itself gives up after 10 s or more
            process.stdout.close()
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)
    assert (mount.path / "cold").read_bytes()
