"""Writes, memory maps and readers agree, whatever the flags of a descriptor are.

These tests depend on the kernel, so ``test_oldkernel`` runs those without a cluster on Linux 6.1, too.
"""

import errno
import fcntl
import itertools
import mmap
import os
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.fixtures import aio, libc
from tests.posix.memory.memoryfiles import APPEND_ELSEWHERE
from tests.posix.memory.memorymount import MemoryMount

pytestmark = pytest.mark.posix

PAGE = mmap.PAGESIZE
TIMEOUT_S = 30.0
WRITERS = {
    "write": os.O_WRONLY,
    "append": os.O_WRONLY | os.O_APPEND,
    "read-append": os.O_RDWR | os.O_APPEND,
}
each_writer = pytest.mark.parametrize("flags", WRITERS.values(), ids=WRITERS)

# Changes the last byte of each page through a map, until its input ends.
TOUCHER = """
import mmap, os, select, sys
mapped = mmap.mmap(os.open(sys.argv[1], os.O_RDWR), 0)
print(flush=True)
while not select.select([0], [], [], 0.0002)[0]:
    for end in range(mmap.PAGESIZE, len(mapped) + 1, mmap.PAGESIZE):
        mapped[end - 1] = 1
"""


@pytest.fixture(scope="module")
def memory_mount(tmp_path_factory, fuse):
    mount = MemoryMount(tmp_path_factory.mktemp("mount"), fuse, timeout_s=TIMEOUT_S)
    yield mount
    mount.end()


@pytest.fixture
def in_memory(memory_mount):
    """The path of a new file."""
    yield Path(tempfile.mkdtemp(dir=memory_mount.path)) / "file"
    memory_mount.fail()


@pytest.fixture(params=["memory", "cluster"])
def path(request, fuse):
    """The path of a new file, in memory and on a cluster."""
    if request.param == "memory":
        return request.getfixturevalue("in_memory")
    return request.getfixturevalue("shared") / "file"


@pytest.fixture
def opened(memory_mount):
    """``os.open`` until the end of the test."""
    with ExitStack() as stack:

        def open_file(path, flags):
            fd = os.open(path, flags | os.O_CREAT)
            stack.callback(os.close, fd)
            return fd

        yield open_file


def stored(path: Path) -> bytes:
    """The bytes that the mount has. The kernel's pages would hide damage."""
    with path.open("rb") as file:
        os.fsync(file.fileno())
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        return file.read()


def aligned(data: bytes) -> mmap.mmap:
    """A buffer for O_DIRECT."""
    buffer = mmap.mmap(-1, len(data))
    buffer[:] = data
    return buffer


def assert_syncs(mount: MemoryMount, write, *arguments) -> None:
    """A write that waits for an fsync returns its error."""
    mount.fail("raise:fsync")
    with pytest.raises(OSError) as caught:
        write(*arguments)
    assert caught.value.errno == errno.EIO
    mount.fail()
    write(*arguments)


# --- synchronous writes ------------------------------------------------------------------------------------


@each_writer
@pytest.mark.parametrize("sync", [os.O_SYNC, os.O_DSYNC], ids=["O_SYNC", "O_DSYNC"])
def test_a_write_with_o_sync_waits_until_it_is_durable(memory_mount, in_memory, opened, flags, sync):
    for _ in ("new", "existing"):
        assert_syncs(memory_mount, os.write, opened(in_memory, flags | sync), b"precious")


@each_writer
def test_a_write_with_rwf_sync_waits_until_it_is_durable(memory_mount, in_memory, opened, flags):
    fd = opened(in_memory, flags)
    for sync in (libc.RWF_SYNC, libc.RWF_DSYNC):
        assert_syncs(memory_mount, libc.pwrite_with_flags, fd, b"precious", 0, sync)


def test_each_write_in_a_mount_with_sync_waits_until_it_is_durable(tmp_path, fuse):
    mount = MemoryMount(tmp_path, fuse, "sync", timeout_s=TIMEOUT_S)
    try:
        for name, flags in WRITERS.items():
            fd = os.open(mount.path / name, flags | os.O_CREAT)
            try:
                assert_syncs(mount, os.write, fd, b"precious")
            finally:
                os.close(fd)
    finally:
        mount.end()


@pytest.mark.skipif(not aio.IS_SUPPORTED, reason="the numbers of system calls are those of x86-64")
def test_an_asynchronous_write_with_o_dsync_waits_until_it_is_durable(memory_mount, in_memory, opened):
    in_memory.write_bytes(bytes(PAGE))
    fd = opened(in_memory, os.O_RDWR | os.O_DIRECT | os.O_DSYNC)
    aio.write_all(fd, b"a" * PAGE, 1)
    memory_mount.fail("raise:fsync")
    with pytest.raises(AssertionError, match=f"{-errno.EIO}"):
        aio.write_all(fd, b"b" * PAGE, 1)


# --- readers and maps beside writers -----------------------------------------------------------------------


@each_writer
def test_a_reader_follows_the_lines_of_a_new_file(path, opened, flags):
    writer, reader = opened(path, flags), opened(path, os.O_RDONLY)
    for number in range(30):
        line = b"%d " % number * 100 + b"\n"
        os.write(writer, line)
        assert os.read(reader, PAGE) == line


@each_writer
def test_a_map_shows_later_writes_and_does_not_undo_them(path, opened, flags):
    writer = opened(path, flags)
    os.write(writer, b"first\n")
    with mmap.mmap(opened(path, os.O_RDWR), 0) as mapped:
        assert mapped[:] == b"first\n"
        os.write(writer, b"second\n")
        mapped[:1] = b"F"
        mapped.flush()
    assert stored(path) == b"First\nsecond\n"


@pytest.mark.parametrize("size", [5, PAGE, 3 * PAGE + 5])
@pytest.mark.parametrize("is_new", [True, False], ids=["new", "existing"])
def test_a_map_of_an_appending_descriptor_changes_bytes_in_place(path, opened, size, is_new):
    if not is_new:
        path.write_bytes(b"a" * size)
    fd = opened(path, os.O_RDWR | os.O_APPEND)
    if is_new:
        os.write(fd, b"a" * size)
    with mmap.mmap(fd, 0) as mapped:
        mapped[0] = mapped[-1] = ord("B")
        mapped.flush()
    os.write(fd, b"end")
    assert stored(path) == b"B" + b"a" * (size - 2) + b"Bend"


def test_writes_survive_while_another_process_changes_their_page_through_a_map(path, opened):
    writer, count = opened(path, os.O_WRONLY), 500
    os.write(writer, bytes(4 * PAGE))
    command = [sys.executable, "-S", "-c", TOUCHER, path]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as toucher:
        assert toucher.stdout.readline() == b"\n"
        for at in range(4 * count):
            os.pwrite(writer, b"x", at // count * PAGE + at % count)
    assert toucher.returncode == 0
    assert stored(path).count(b"x") == 4 * count


# --- flags that change -------------------------------------------------------------------------------------


@pytest.mark.parametrize("access", [os.O_WRONLY, os.O_RDWR], ids=["write", "read-write"])
def test_fcntl_switches_appending_off_and_on(path, opened, access):
    fd = opened(path, access | os.O_APPEND)
    os.write(fd, b"hello")
    fcntl.fcntl(fd, fcntl.F_SETFL, 0)
    os.pwrite(fd, b"J", 0)
    os.pwrite(fd, b"far", 7)
    assert libc.copy_file_range(opened(path, os.O_RDONLY), fd, 2, 2, 5) == 2
    fcntl.fcntl(fd, fcntl.F_SETFL, os.O_APPEND)
    os.pwrite(fd, b"!", 0)
    assert stored(path) == b"Jellollfar!"


def test_a_single_write_can_choose_whether_it_appends(path, opened):
    plain, appending = opened(path, os.O_WRONLY), opened(path, os.O_WRONLY | os.O_APPEND)
    os.write(plain, b"hello")
    libc.pwrite_with_flags(plain, b"!", 0, libc.RWF_APPEND)
    try:
        libc.pwrite_with_flags(appending, b"J", 0, libc.RWF_NOAPPEND)
    except OSError as error:
        if error.errno != errno.EOPNOTSUPP:
            raise
        os.pwrite(plain, b"J", 0)
    assert stored(path) == b"Jello!"


def test_appends_go_on_at_the_end_after_a_truncation(path, opened):
    fd = opened(path, os.O_RDWR | os.O_APPEND)
    os.write(fd, b"long first line")
    os.ftruncate(fd, 2)
    os.write(fd, b"g")
    assert stored(path) == b"log"
    os.ftruncate(fd, 2 * PAGE)
    with mmap.mmap(fd, 0) as mapped:
        mapped[PAGE] = 1
    assert stored(path) == b"log".ljust(PAGE, b"\0") + b"\1".ljust(PAGE, b"\0")


@pytest.mark.parametrize("writer", ["append", "read-append"])
@pytest.mark.parametrize("digits", [7, PAGE - 1], ids=["lines", "pages"])
def test_a_log_that_is_emptied_beside_its_writer_has_all_later_lines_in_order(path, opened, writer, digits):
    fd, numbers = opened(path, WRITERS[writer]), itertools.count()

    def append():
        os.write(fd, b"%0*d\n" % (digits, number := next(numbers)))
        return number

    with ThreadPoolExecutor(1) as shell:
        for _ in range(20):
            emptied = shell.submit(path.write_bytes, b"")
            while not emptied.done():
                append()
            emptied.result()
            later = [append() for _ in range(10)]
            lines = stored(path).splitlines()
            assert len(lines) >= len(later)
            assert lines == [b"%0*d" % (digits, n) for n in range(later[-1] + 1 - len(lines), later[-1] + 1)]


def test_a_map_of_a_descriptor_that_has_emptied_its_file_changes_bytes_in_place(path, opened):
    path.write_bytes(b"old contents")
    fd = opened(path, os.O_RDWR | os.O_APPEND | os.O_TRUNC)
    os.write(fd, b"hello")
    with mmap.mmap(fd, 0) as mapped:
        mapped[0] = ord("J")
    assert stored(path) == b"Jello"


@pytest.mark.parametrize("is_closed", [False, True], ids=["open", "closed"])
def test_a_map_changes_bytes_in_place_after_its_program_has_emptied_the_file(path, opened, is_closed):
    path.write_bytes(b"old contents")
    with path.open("wb") as emptied:
        fd = opened(path, os.O_RDWR | os.O_APPEND)
        os.write(fd, b"h" * PAGE)
        with mmap.mmap(fd, 0) as mapped:
            assert mapped[0] == ord("h")
            if is_closed:
                emptied.close()
            mapped[0] = ord("J")
            mapped.flush()
    assert stored(path) == b"J".ljust(PAGE, b"h")


@pytest.mark.parametrize("length", [5, 3 * PAGE], ids=["read", "written"])
@pytest.mark.parametrize("is_closed", [False, True], ids=["open", "closed"])
def test_a_map_changes_bytes_in_place_after_another_program_has_emptied_the_file(
    path, opened, is_closed, length
):
    path.write_bytes(b"old contents")
    with ThreadPoolExecutor(1) as other, other.submit(path.open, "wb").result() as emptied:
        fd = opened(path, os.O_RDWR | os.O_APPEND)
        os.write(fd, b"h" * length)
        with mmap.mmap(fd, 0) as mapped:
            assert mapped[0] == ord("h")
            if is_closed:
                emptied.close()
            mapped[0] = ord("J")
            mapped.flush()
            mapped[-1] = ord("!")
            os.write(fd, b"more")
    assert stored(path) == b"J".ljust(length - 1, b"h") + b"!more"


@pytest.mark.parametrize("is_open", [False, True], ids=["before the open", "after the open"])
def test_a_change_of_the_owner_does_not_disturb_a_map(path, opened, is_open):
    path.write_bytes(b"old contents")
    with ThreadPoolExecutor(1) as other, other.submit(path.open, "wb").result():
        os.write(opened(path, WRITERS["read-append" if is_open else "append"]), b"hello")
    os.chown(path, os.getuid(), os.getgid())
    with mmap.mmap(opened(path, WRITERS["read-append"]), 0) as mapped:
        mapped[0] = ord("J")
        mapped.flush()
    assert stored(path) == b"Jello"


def test_a_descriptor_that_has_emptied_its_file_can_stop_appending(path, opened):
    path.write_bytes(b"longer old contents")
    fd = opened(path, os.O_WRONLY | os.O_APPEND | os.O_TRUNC)
    os.write(fd, b"hello")
    fcntl.fcntl(fd, fcntl.F_SETFL, 0)
    os.pwrite(fd, b"far", 7)
    assert stored(path) == b"hello\0\0far"


def test_a_large_append_with_o_direct_keeps_its_order_and_is_seen_by_readers(path, opened):
    fd, data = opened(path, os.O_WRONLY | os.O_APPEND), os.urandom(4 << 20)
    os.write(fd, bytes(PAGE))
    reader = opened(path, os.O_RDONLY)
    assert os.read(reader, 2 * PAGE) == bytes(PAGE)
    fcntl.fcntl(fd, fcntl.F_SETFL, os.O_APPEND | os.O_DIRECT)
    with aligned(data) as buffer:
        assert os.write(fd, buffer) == len(data)
    assert os.read(reader, len(data)) == data
    assert stored(path) == bytes(PAGE) + data


# --- the end has moved on another device -------------------------------------------------------------------


@pytest.mark.parametrize("access", [os.O_WRONLY, os.O_RDWR], ids=["write", "read-write"])
@pytest.mark.parametrize("size", [0, 5, PAGE])
def test_an_append_never_overwrites_what_the_kernel_does_not_know_of(in_memory, opened, access, size):
    in_memory.write_bytes(b"a" * size + b"cut off")
    fd = opened(in_memory, access | os.O_APPEND)
    os.truncate(in_memory, size)
    for _ in range(2):
        os.setxattr(fd, APPEND_ELSEWHERE, b"b" * PAGE)
        os.write(fd, b"c" * PAGE)
    os.utime(fd)  # the kernel learns the size
    assert stored(in_memory) == b"a" * size + (b"b" * PAGE + b"c" * PAGE) * 2


def test_a_map_of_an_appending_descriptor_changes_bytes_of_another_device_in_place(in_memory, opened):
    in_memory.write_bytes(b"a")
    fd = opened(in_memory, os.O_RDWR | os.O_APPEND)
    os.setxattr(fd, APPEND_ELSEWHERE, b"a" * 2 * PAGE)
    os.utime(fd)
    with mmap.mmap(fd, 0) as mapped:
        mapped[-1] = ord("B")
    assert stored(in_memory) == b"a" * 2 * PAGE + b"B"
