"""System calls on files and folders, on a real mount of a real cluster."""

import ctypes
import errno
import fcntl
import hashlib
import mmap
import os
import random
import stat
import struct
import subprocess
import threading
import time

import pytest

from tests.fixtures import aio

pytestmark = pytest.mark.posix

MIB = 1024 * 1024


def failure(function, *arguments):
    """The errno of a call that must fail."""
    with pytest.raises(OSError) as caught:
        function(*arguments)
    return caught.value.errno


def renameat2(old, new, flags):
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.renameat2(-100, bytes(old), -100, bytes(new), flags):
        raise OSError(ctypes.get_errno(), "renameat2")


def test_written_bytes_can_be_read_at_once_and_after_a_sync(shared, shared_mount):
    data = os.urandom(3 * MIB + 17)
    (shared / "file").write_bytes(data)
    assert (shared / "file").read_bytes() == data
    shared_mount.sync()
    assert (shared / "file").read_bytes() == data


def test_random_writes_truncations_and_reads_match_a_model(shared):
    dice = random.Random(7)
    model = bytearray()
    with (shared / "file").open("w+b", buffering=0) as file:
        for _ in range(400):
            match dice.choice(["write", "write", "write", "truncate", "read", "fsync"]):
                case "write":
                    offset, data = dice.randrange(300_000), dice.randbytes(dice.randrange(1, 40_000))
                    model.extend(bytes(max(0, offset - len(model))))
                    model[offset : offset + len(data)] = data
                    assert os.pwrite(file.fileno(), data, offset) == len(data)
                case "truncate":
                    size = dice.randrange(350_000)
                    del model[size:]
                    model.extend(bytes(size - len(model)))
                    file.truncate(size)
                case "read":
                    offset = dice.randrange(350_000)
                    assert os.pread(file.fileno(), 50_000, offset) == model[offset : offset + 50_000]
                case "fsync":
                    if dice.random() < 0.2:
                        os.fsync(file.fileno())
            assert os.fstat(file.fileno()).st_size == len(model)
    assert (shared / "file").read_bytes() == model


def test_a_sparse_file_reads_as_zeroes_where_nothing_was_written(shared):
    with (shared / "sparse").open("w+b") as file:
        file.seek(1 << 40)
        file.write(b"far")
        file.flush()
        os.fsync(file.fileno())
        assert os.fstat(file.fileno()).st_size == (1 << 40) + 3
        assert os.pread(file.fileno(), 4096, 1 << 39) == bytes(4096)
        assert os.pread(file.fileno(), 10, (1 << 40) - 2) == b"\0\0far"
        file.truncate(100)
    assert (shared / "sparse").read_bytes() == bytes(100)


def test_a_sparse_file_uses_only_its_written_blocks_and_cp_keeps_the_holes(shared, shared_mount):
    sparse, copy, data = shared / "sparse", shared / "copy", os.urandom(MIB)

    def taken(path):
        return path.stat().st_blocks * 512

    with sparse.open("w+b", buffering=0) as file:
        file.truncate(64 * MIB)
        assert taken(sparse) == 512, "tar -S does not read a file with 0 blocks"
        os.pwrite(file.fileno(), data, 20 * MIB)
        assert taken(sparse) == MIB
        shared_mount.sync()
        assert taken(sparse) == MIB
        os.pwrite(file.fileno(), data, 20 * MIB + MIB // 2)
        assert taken(sparse) == MIB + MIB // 2
    subprocess.run(["cp", sparse, copy], check=True)
    assert copy.read_bytes() == sparse.read_bytes()
    assert taken(copy) == taken(sparse)


def test_concurrent_appends_never_overwrite_each_other(shared):
    path = shared / "log"

    def append(mark):
        fd = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT)
        for _ in range(200):
            os.write(fd, mark * 10)
        os.close(fd)

    threads = [threading.Thread(target=append, args=(mark,)) for mark in (b"a", b"b", b"c")]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    data = path.read_bytes()
    assert len(data) == 6000
    assert all(len(set(data[at : at + 10])) == 1 for at in range(0, 6000, 10))


def test_readers_that_follow_a_new_file_see_each_write_at_once(shared):
    path, expected = shared / "growing", b""
    with path.open("xb", buffering=0) as writer, path.open("rb", buffering=0) as reader:
        for number in range(1, 200):
            piece = bytes([number]) * (37 * number)
            writer.write(piece)
            assert reader.read() == piece
            expected += piece
        with mmap.mmap(reader.fileno(), 0, prot=mmap.PROT_READ) as mapped:
            assert mapped[:] == expected
            os.pwrite(writer.fileno(), b"changed", 5000)
            assert mapped[5000:5007] == os.pread(reader.fileno(), 7, 5000) == b"changed"


@pytest.mark.skipif(os.geteuid() != 0, reason="only root sets capabilities")
@pytest.mark.parametrize("flags", [os.O_WRONLY, os.O_WRONLY | os.O_APPEND, os.O_RDWR])
def test_a_write_removes_the_capabilities_of_a_file(shared, flags):
    fd = os.open(shared / "program", flags | os.O_CREAT)
    try:
        os.setxattr(fd, "user.other", b"stays")
        os.setxattr(fd, "security.capability", struct.pack("<5I", 0x02000001, 1 << 13, 0, 0, 0))
        os.write(fd, b"other code")
        assert os.listxattr(fd) == ["user.other"]
    finally:
        os.close(fd)


def test_o_trunc_empties_and_o_excl_refuses(shared):
    path = shared / "file"
    path.write_bytes(b"old content")
    os.close(os.open(path, os.O_WRONLY | os.O_TRUNC))
    assert path.stat().st_size == 0
    assert failure(os.open, path, os.O_CREAT | os.O_EXCL | os.O_WRONLY) == errno.EEXIST


def test_rename_with_noreplace_and_exchange(shared):
    first, second = shared / "first", shared / "second"
    first.write_text("1")
    second.mkdir()
    (second / "inside").touch()
    assert failure(renameat2, first, second, 1) == errno.EEXIST
    renameat2(first, second, 2)
    assert second.read_text() == "1"
    assert os.listdir(first) == ["inside"]
    renameat2(second, shared / "third", 1)
    assert (shared / "third").read_text() == "1"


def test_calls_that_are_invalid_for_folders_fail_with_the_right_errno(shared):
    folder, file = shared / "folder", shared / "file"
    folder.mkdir()
    file.touch()
    (folder / "inside").mkdir()
    assert failure(os.rmdir, folder) == errno.ENOTEMPTY
    assert failure(os.rename, folder, folder / "inside" / "deeper") == errno.EINVAL
    assert failure(os.rename, file, folder) == errno.EISDIR
    assert failure(os.rename, folder, file) == errno.ENOTDIR
    assert failure(os.unlink, folder) in (errno.EISDIR, errno.EPERM)
    assert failure(os.rmdir, file) == errno.ENOTDIR
    assert failure(os.mkdir, file / "x") == errno.ENOTDIR
    assert failure(os.link, folder, shared / "link") == errno.EPERM
    assert folder.stat().st_nlink == 3


def test_links_share_content_and_count(shared):
    first, second = shared / "first", shared / "second"
    first.write_bytes(b"shared")
    os.link(first, second)
    assert first.stat().st_nlink == second.stat().st_nlink == 2
    assert first.stat().st_ino == second.stat().st_ino
    second.write_bytes(b"changed")
    assert first.read_bytes() == b"changed"
    first.unlink()
    assert (second.read_bytes(), second.stat().st_nlink) == (b"changed", 1)


def test_symlinks_keep_any_target_and_are_not_followed_by_lstat(shared):
    target = b"/nowhere/\xff" + b"x" * 4000
    os.symlink(target, bytes(shared / "link"))
    assert os.readlink(bytes(shared / "link")) == target
    assert stat.S_ISLNK((shared / "link").lstat().st_mode)
    assert (shared / "link").lstat().st_size == len(target)


def test_fifos_sockets_and_devices_are_kept(shared):
    os.mkfifo(shared / "fifo", 0o640)
    os.mknod(shared / "socket", stat.S_IFSOCK | 0o600)
    assert stat.S_ISFIFO((shared / "fifo").stat().st_mode)
    assert stat.S_ISSOCK((shared / "socket").stat().st_mode)
    if os.getuid() == 0:
        os.mknod(shared / "null", stat.S_IFCHR | 0o666, os.makedev(1, 3))
        assert (shared / "null").stat().st_rdev == os.makedev(1, 3)
        assert (shared / "null").read_bytes() == b""


def test_names_may_be_any_bytes_up_to_255(shared):
    root = bytes(shared)
    names = {b"\xff\xfe\x01 \n", b"n" * 255, "ü€".encode(), b"...", b"-rf", b"a\\040b"}
    for name in names:
        os.close(os.open(root + b"/" + name, os.O_CREAT | os.O_WRONLY))
    assert set(os.listdir(root)) == names
    assert failure(os.stat, root + b"/" + b"n" * 256) == errno.ENAMETOOLONG
    assert failure(os.mkdir, root + b"/" + b"n" * 256) == errno.ENAMETOOLONG


def test_times_are_kept_to_the_nanosecond_and_updated_by_changes(shared):
    path = shared / "file"
    path.write_bytes(b"x")
    earliest_ns = time.time_ns() - 10**9  # the kernel's clock is coarse
    os.utime(path, ns=(1_234_567_890_123_456_789, 987_654_321_987_654_321))
    found = path.stat()
    assert (found.st_atime_ns, found.st_mtime_ns) == (1_234_567_890_123_456_789, 987_654_321_987_654_321)
    assert earliest_ns < found.st_ctime_ns <= time.time_ns()
    before = shared.stat().st_mtime_ns
    time.sleep(0.01)
    (shared / "another").touch()
    assert shared.stat().st_mtime_ns > before
    time.sleep(0.01)
    with path.open("ab") as file:
        file.write(b"y")
    assert earliest_ns < path.stat().st_mtime_ns <= time.time_ns()
    os.utime(path, ns=(-5, -1_000_000_001))
    assert path.stat().st_mtime_ns == -1_000_000_001


def test_extended_attributes_of_all_sizes(shared):
    path = shared / "file"
    path.touch()
    assert failure(os.getxattr, path, "user.none") == errno.ENODATA
    os.setxattr(path, "user.small", b"1")
    os.setxattr(path, "user.empty", b"")
    os.setxattr(path, "user.large", b"x" * 60_000)
    assert set(os.listxattr(path)) == {"user.small", "user.empty", "user.large"}
    assert os.getxattr(path, "user.large") == b"x" * 60_000
    assert failure(os.setxattr, path, "user.small", b"2", os.XATTR_CREATE) == errno.EEXIST
    assert failure(os.setxattr, path, "user.none", b"2", os.XATTR_REPLACE) == errno.ENODATA
    os.setxattr(path, "user.small", b"2", os.XATTR_REPLACE)
    assert os.getxattr(path, "user.small") == b"2"
    os.removexattr(path, "user.small")
    assert failure(os.removexattr, path, "user.small") == errno.ENODATA
    os.setxattr(shared, "user.folder", b"f")
    assert os.getxattr(shared, "user.folder") == b"f"


def test_modes_are_kept_and_the_umask_is_applied(shared):
    before = os.umask(0o027)
    try:
        (shared / "file").touch(0o666)
        (shared / "folder").mkdir(0o777)
    finally:
        os.umask(before)
    assert (shared / "file").stat().st_mode & 0o7777 == 0o640
    assert (shared / "folder").stat().st_mode & 0o7777 == 0o750
    os.chmod(shared / "file", 0o4711)
    assert (shared / "file").stat().st_mode & 0o7777 == 0o4711
    os.chmod(shared / "folder", 0o3777)
    assert (shared / "folder").stat().st_mode & 0o7777 == 0o3777


def test_memory_maps_read_and_write(shared):
    path = shared / "mapped"
    path.write_bytes(bytes(100_000))
    with path.open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapped:
        mapped[50_000:50_005] = b"hello"
        mapped.flush()
    assert path.read_bytes()[50_000:50_005] == b"hello"


@pytest.mark.skipif(not aio.IS_SUPPORTED, reason="the numbers of system calls are those of x86-64")
def test_an_asynchronous_direct_write_is_visible_to_the_next_open(shared):
    """A thread reads all the time, so that the kernel has old pages in its cache when a write ends."""
    path, size = shared / "database", 16 * 65_536
    path.write_bytes(bytes(size))
    fd = os.open(path, os.O_RDWR | os.O_DIRECT)
    for byte in range(1, 41):
        piece, is_over = bytes([byte]) * 65_536, threading.Event()

        def read(is_over=is_over):
            with path.open("rb", buffering=0) as file:
                while not is_over.is_set():
                    os.pread(file.fileno(), size, 0)

        reader = threading.Thread(target=read)
        reader.start()
        aio.write_all(fd, piece, 16)
        is_over.set()
        reader.join()
        with path.open("rb") as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as mapped:
            assert mapped[:] == piece * 16, byte
            assert file.read() == piece * 16, byte
    os.close(fd)


def test_locks_hold_between_processes_of_one_mount(shared):
    path = shared / "locked"
    with path.open("w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        tried = subprocess.run(["flock", "-n", path, "true"], check=False)
        assert tried.returncode == 1
    assert subprocess.run(["flock", "-n", path, "true"], check=False).returncode == 0


def test_statfs_returns_free_space_and_the_maximum_name_length(shared):
    room = os.statvfs(shared)
    assert room.f_namemax == 255
    assert 0 < room.f_bavail <= room.f_blocks
    assert room.f_bavail * room.f_frsize > MIB
    assert room.f_ffree > 0


def test_fsync_works_on_files_and_folders_and_leaves_nothing_to_send(shared, shared_mount):
    (shared / "a").write_bytes(os.urandom(200_000))
    (shared / "folder").mkdir()
    (shared / "folder" / "b").write_bytes(b"b")
    for path in (shared / "a", shared / "folder", shared):
        fd = os.open(path, os.O_RDONLY)
        os.fsync(fd)
        os.close(fd)
    shared_mount.sync()
    shared_mount.expect_nothing_pending()


def test_a_large_file_is_read_back_unchanged(shared):
    source = os.urandom(MIB) * 1
    digest = hashlib.sha256()
    with (shared / "big").open("wb", buffering=0) as file:
        for number in range(96):
            piece = number.to_bytes(8, "little") + source[8:]
            digest.update(piece)
            file.write(piece)
    found = subprocess.run(["sha256sum", shared / "big"], capture_output=True, text=True, check=True).stdout
    assert found.split()[0] == digest.hexdigest()
