"""What the mount tells the kernel after a change on another device, and before it returns a space."""

import errno
import threading
import time

import pytest
import trio

from cloudverge_mount.kernel import kernelcache
from cloudverge_mount.kernel.innermounts import InnerMounts
from cloudverge_mount.kernel.kernelcache import ROOT, SHORT_S, SPARE_S, KernelCache
from cloudverge_mount.kernel.mount import ABSENT_S, LONG_S, Lasting
from cloudverge_protocol.inodes import Inode

pytestmark = pytest.mark.trio
FOLDER, FILE = 2000, 2001
FILE_ROW = Inode(FILE, 0o100644, 0, 0, 1, 0, 0, 0, 0, 0, parent=FOLDER)
NAMES = [(FOLDER, b"new"), (FOLDER, b"other")]
OUTER = "30 1 0:50 / /cloud rw - fuse.cloudverge cloudverge:ann rw\n"
INNER = "31 30 0:51 / /cloud/project/private rw - tmpfs none rw\n"


class Kernel:
    """Records notifications. It knows none of the names, which is not an error."""

    def __init__(self, *, has_epochs, has_expiry=False):
        self.has_epochs, self.has_expiry, self.is_revoked = has_epochs, has_expiry or has_epochs, False
        self.table = OUTER
        self.inner_mounts = InnerMounts(lambda: "0:50", lambda: self.table, list)
        self.lasting = Lasting()
        self.told = []
        self.is_done = threading.Event()

    def invalidate_entry(self, parent, name):
        self.told.append((parent, name))
        if name == b"other":
            self.is_done.set()
        raise OSError(errno.ENOENT, "not cached")

    def invalidate_inode(self, ino):
        self.told.append(ino)

    def renew_names(self):
        self.told.append("all names")
        self.is_done.set()


async def told_to(kernel, names):
    """What this kernel is told if the names and a file have changed."""
    cache, dropped = KernelCache(kernel), trio.Event()
    kernel.lasting.of(FOLDER, FILE_ROW)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(cache.run)
        cache.drop([FILE], names, dropped.set)
        await dropped.wait()
        assert not names or await trio.to_thread.run_sync(kernel.is_done.wait, 5)
        nursery.cancel_scope.cancel()
    return kernel.told


async def test_a_kernel_with_epochs_looks_all_names_up_again():
    """Linux 6.19 and later keep a missing name that they are told to forget."""
    assert await told_to(Kernel(has_epochs=True), NAMES) == ["all names", FILE]
    assert await told_to(Kernel(has_epochs=True), []) == [FILE]


async def test_an_older_kernel_is_told_each_name():
    assert set(await told_to(Kernel(has_epochs=False), NAMES)) == {*NAMES, FILE}


async def test_before_the_mount_stops_reading_a_folder_the_kernel_forgets_its_names_and_listing():
    kernel = Kernel(has_epochs=True)
    cache = KernelCache(kernel)
    await cache.forget([FOLDER])
    assert kernel.told == [], "it knows nothing of this folder"
    kernel.lasting.of(FOLDER, FILE_ROW)
    kernel.lasting.listed.add(FOLDER)
    await cache.forget([FOLDER])
    assert kernel.told == ["all names", FOLDER]
    await cache.forget([FOLDER])
    assert kernel.told == ["all names", FOLDER], "it has asked for nothing since"
    await cache.forget([0])
    assert kernel.told[2:] == ["all names", ROOT]


async def test_the_kernel_keeps_nothing_of_what_other_mounts_may_change():
    kernel = Kernel(has_epochs=True)
    foreign = {FOLDER: 1}
    KernelCache(kernel).watch(foreign)
    assert kernel.lasting.of(FOLDER, FILE_ROW) == 0
    assert kernel.lasting.of_absent(FOLDER) == 0
    assert kernel.lasting.of(ROOT, FILE_ROW) == 0, "a link to a file of this folder"
    foreign.clear()
    assert kernel.lasting.of(ROOT, FILE_ROW) == LONG_S
    foreign[FILE] = 2
    assert kernel.lasting.of(ROOT, FILE_ROW) == 0


async def test_a_listing_that_was_just_given_is_forgotten_again_later(monkeypatch, autojump_clock):
    """The kernel may enter its names into the caches only after it was told to forget them."""
    monkeypatch.setattr(kernelcache, "AGAIN_S", 0.01)
    kernel = Kernel(has_epochs=True)
    cache = KernelCache(kernel)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(cache.run)
        kernel.lasting.listed_at = trio.current_time()
        await cache.forget([0])
        await trio.sleep(0.1)
        nursery.cancel_scope.cancel()
    assert kernel.told.count("all names") == 2


async def test_an_older_kernel_keeps_names_for_a_moment_only_while_others_use_the_space():
    kernel = Kernel(has_epochs=False)
    cache = KernelCache(kernel)
    assert kernel.lasting.of(FOLDER, FILE_ROW) == LONG_S
    async with trio.open_nursery() as nursery:
        nursery.start_soon(cache.run)
        await cache.shorten(lambda folders: ([FILE], NAMES))
        nursery.cancel_scope.cancel()
    assert kernel.lasting.of(FOLDER, FILE_ROW) == SHORT_S
    assert set(NAMES) <= set(kernel.told), "it may have kept them for long"
    began = trio.current_time()
    await cache.forget([FOLDER])
    assert trio.current_time() >= began + SHORT_S + SPARE_S
    cache.lengthen()
    assert kernel.lasting.of(FOLDER, FILE_ROW) == LONG_S


async def test_changes_in_a_folder_that_the_kernel_knows_nothing_of_renew_no_names():
    kernel = Kernel(has_epochs=True)
    KernelCache(kernel).drop([], NAMES)
    assert kernel.told == []


async def test_after_a_revocation_all_names_are_dropped_even_with_an_inner_mount():
    kernel = Kernel(has_epochs=True)
    kernel.table, kernel.is_revoked = OUTER + INNER, True
    KernelCache(kernel, expects_inner_mounts=True).drop([], NAMES)
    assert kernel.told == ["all names"]


async def test_with_an_inner_mount_a_change_lets_only_its_names_expire():
    kernel = Kernel(has_epochs=True)
    kernel.table += INNER
    assert set(await told_to(kernel, NAMES)) == {*NAMES, FILE}


async def test_an_inner_mount_that_appears_during_a_recall_ends_the_renewal_of_names():
    kernel = Kernel(has_epochs=True)
    cache = KernelCache(kernel)
    kernel.lasting.of(FOLDER, FILE_ROW)
    await cache.shorten(lambda folders: ([], [name for name in NAMES if name[0] in folders]))
    assert (kernel.told, cache.keeps_inner_mounts) == ([], "once-seen")
    kernel.table += INNER
    await cache.forget([FOLDER])
    assert "all names" not in kernel.told
    assert set(NAMES) <= set(kernel.told), "names below the root, too"
    assert (kernel.lasting.of(FOLDER, FILE_ROW), cache.keeps_inner_mounts) == (SHORT_S, "always")


async def test_a_kernel_that_cannot_let_names_expire_is_told_none_if_inner_mounts_are_expected():
    kernel = Kernel(has_epochs=False)
    cache = KernelCache(kernel, expects_inner_mounts=True)
    cache.lengthen()
    assert kernel.lasting.of(FOLDER, FILE_ROW) == kernel.lasting.of_absent(FOLDER) == SHORT_S
    await cache.shorten(lambda folders: ([], NAMES))
    assert (kernel.told, cache.keeps_inner_mounts) == ([], "always")


async def test_an_inner_mount_that_the_kernel_has_detached_is_still_reported():
    kernel = Kernel(has_epochs=False)
    cache = KernelCache(kernel)
    kernel.table += INNER
    await cache.shorten(lambda folders: ([], NAMES))
    kernel.table = OUTER
    cache.look_for_inner_mounts()
    assert (cache.keeps_inner_mounts, cache.endangered_mounts) == ("no", ["project/private"])


async def test_the_first_recall_waits_until_the_kernel_has_forgotten_missing_names():
    kernel = Kernel(has_epochs=False, has_expiry=True)
    assert kernel.lasting.of_absent(FOLDER) == ABSENT_S
    await KernelCache(kernel).shorten(lambda folders: ([], []))
    assert time.monotonic() >= kernel.lasting.absent_until > 0


async def test_a_notification_that_is_blocked_in_the_kernel_does_not_block_a_recall(monkeypatch):
    monkeypatch.setattr(kernelcache, "BLOCKED_S", 0.01)
    kernel = Kernel(has_epochs=False)
    kernel.invalidate_entry = lambda parent, name: kernel.told.append(kernel.is_done.wait(30))
    await KernelCache(kernel).shorten(lambda folders: ([], NAMES))
    assert kernel.told == [ROOT]
    kernel.is_done.set()


@pytest.mark.parametrize("is_locked", [False, True])
async def test_a_misplaced_append_waits_for_a_slow_drop_but_not_for_its_own_locked_page(
    monkeypatch, is_locked
):
    kernel, looks = Kernel(has_epochs=True), []

    def invalidate_from(ino, offset):
        kernel.is_done.wait(30)
        kernel.told.append((ino, offset))

    def waits_in_kernel(thread):
        looks.append(thread)
        if len(looks) == 100:
            kernel.is_done.set()
        return is_locked

    kernel.invalidate_from = invalidate_from
    monkeypatch.setattr(kernelcache, "waits_in_kernel", waits_in_kernel)
    cache, done = KernelCache(kernel), trio.Event()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(cache.run)
        cache.drop_misplaced(FILE, 5000, done.set)
        await done.wait()
        assert kernel.told == ([] if is_locked else [(FILE, 5000)])
        kernel.is_done.set()
        nursery.cancel_scope.cancel()
