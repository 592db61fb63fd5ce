"""Steps in which contents go to the off-site target and to the bucket, and in which the disk is full."""

import contextlib
import errno
import os

from cloudverge_protocol.errors import CloudVergeError
from tests.life.edits import Edit, remove, save
from tests.life.life import MIB, THINNING_S
from tests.life.oracle import DAY_S
from tests.life.tree import expect_equal, scan

LEFT_FREE_BYTES = 700 * MIB
PIECE_BYTES = 16 * MIB
ATTRIBUTE_BYTES = 60_000
REFUSED_WITHIN_S = 15


class StorageSteps:
    def __init__(self, life, world):
        self._life, self._world = life, world

    def back_up(self):
        self._life.edit(self._life.device())
        self._world.backups.run(self._life.tree)

    def move_to_the_bucket(self):
        life, world = self._life, self._world
        path = life.save(life.device())
        life.idle([THINNING_S])  # the mount seals its chunk
        data = life.tree[path].data
        world.pass_time_until(lambda: not world.cluster.has_on_its_disks(data), "the file has left the disks")
        life.check_from_a_new_device()

    def fill_the_disk(self):
        """The desktop fills it with contents and then with metadata, while the laptop has a change to send."""
        life, world = self._life, self._world
        desktop, laptop, filler = *world.devices, world.desktop.mountpoint / "filler"
        life.idle([8 * DAY_S])  # a new history keeps all contents for a week
        life.memory.forgive()
        if world.bucket:
            world.bucket.limit("1K")
        world.unplug()
        edit = Edit(save, (life.author.free_path(life.tree),), (life.author.text(MIB),))
        unsent = life.do(laptop, edit, life.tree)
        world.cluster.leave_free(LEFT_FREE_BYTES)
        filler.mkdir()
        self._fill_with_contents(filler)
        self._fill_with_attributes(filler)
        world.plug()
        expect_equal(scan(laptop.root), unsent, "the laptop's files while the disk is full")
        remove(filler)
        world.pass_time_until(
            lambda: all(map(self._has_sent_all, world.devices)), "deleting lets changes through"
        )
        world.pass_time_until(lambda: self._accepts(filler, 5 * PIECE_BYTES), "deleting has freed the disk")
        filler.unlink()
        with life.changing(desktop):
            laptop.settle()
        expect_equal(life.tree, unsent, "the files after the disk was full")
        world.cluster.free_the_disk()
        if world.bucket:
            world.bucket.limit("none")
        life.memory.forgive()
        life.check_from_a_new_device()

    def _accepts(self, path, size):
        try:
            save(path, os.urandom(size))
        except OSError as error:
            if error.errno != errno.ENOSPC:
                raise
            path.unlink(missing_ok=True)
            return False
        return True

    def _has_sent_all(self, device):
        with contextlib.suppress(CloudVergeError, AssertionError):
            device.mount.sync(REFUSED_WITHIN_S)
            return True
        return False

    def _fill_with_contents(self, folder):
        for number in range(LEFT_FREE_BYTES // PIECE_BYTES):
            if not self._accepts(folder / str(number), PIECE_BYTES):
                print(f"  contents are refused after {number * PIECE_BYTES // MIB} MiB")
                return
        raise AssertionError("the cluster has accepted more contents than its disk has space for")

    def _fill_with_attributes(self, folder):
        for number in range(LEFT_FREE_BYTES // ATTRIBUTE_BYTES):
            try:
                (path := folder / f"empty {number}").touch()
                os.setxattr(path, "user.filler", os.urandom(ATTRIBUTE_BYTES))
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise
                break
            if number % 100 == 99 and not self._has_sent_all(self._world.desktop):
                break
        else:
            raise AssertionError("the cluster has accepted more attributes than its disk has space for")
        print(f"  attributes are refused after {number}")
