"""Steps in which contents go to the off-site target and to the bucket, and in which the disk is full."""

import contextlib
import errno
import os
import secrets

from cloudverge_protocol.errors import CloudVergeError
from tests.fixtures.cluster import wait_until
from tests.life.edits import Edit, remove, save
from tests.life.life import MIB, THINNING_S
from tests.life.oracle import DAY_S
from tests.life.tree import expect_equal, scan
from tests.life.world import SETTLED_WITHIN_S

LEFT_FREE_BYTES = 800 * MIB
PIECE_BYTES = 16 * MIB
ATTRIBUTE_BYTES = 60_000
REFUSED_WITHIN_S = 15
# Another program takes the disk in these steps. It stops above the reserve of the database.
OTHERS_LEAVE_BYTES = range(LEFT_FREE_BYTES, 250 * MIB, -30 * MIB)
WARNING = "the disks are almost full"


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
        desktop.cv("purge", filler, "--yes")
        world.pass_time_until(lambda: self._accepts(filler, 2 * PIECE_BYTES), "deleting has freed the disk")
        filler.unlink()
        with life.changing(desktop):
            laptop.settle()
        expect_equal(life.tree, unsent, "the files after the disk was full")
        world.cluster.free_the_disk()
        if world.bucket:
            world.bucket.limit("none")
        life.memory.forgive()
        life.check_from_a_new_device()

    def share_the_disk(self):
        """Another program slowly fills the disk. The status warns, and all history stays."""
        life, world, desktop = self._life, self._world, self._world.desktop
        life.idle([8 * DAY_S])  # a new history keeps all contents for a week
        if world.bucket:
            life.save(desktop, size=MIB)
            self.move_to_the_bucket()
            world.bucket.limit("1K")
        team, large = self._new_team(), desktop.mountpoint / "large"
        save(team / "notes", b"notes")
        save(team / "thesis", b"monday")
        save(large, os.urandom(3 * PIECE_BYTES))
        desktop.cv("sync", desktop.mountpoint)
        life.idle([2 * 3600])  # after a day, only one state of each hour stays
        save(team / "thesis", b"tuesday")
        for path in (team / "notes", large):
            path.unlink()
        desktop.cv("sync", desktop.mountpoint)
        life.idle([3 * DAY_S])
        small = self._history_of(team)
        assert small == (1, [len(b"tuesday"), len(b"monday")]), f"the history before the disk fills: {small}"
        for size in OTHERS_LEAVE_BYTES:
            world.cluster.leave_free(size)
            life.idle([35])
        world.pass_time_until(lambda: WARNING in self._problems(), "cv status --check warns")
        assert self._history_of(team) == small, "the full disk has cost history"
        trash = [row["path"] for row in desktop.cv("trash", desktop.mountpoint, "--json")]
        assert "/large" in trash, "the full disk has cost an item of the trash"
        world.cluster.free_the_disk()
        if world.bucket:
            world.bucket.limit("none")
        world.pass_time_until(lambda: WARNING not in self._problems(), "the warning ends")
        desktop.cv("space", "delete", team.name, "--yes")

    def _new_team(self):
        """The folder of a new space."""
        desktop = self._world.desktop
        team = desktop.mountpoint / "Shared" / f"small-{secrets.token_hex(3)}"
        desktop.cv("space", "create", team.name)
        self._life.idle([130])
        wait_until(team.is_symlink, SETTLED_WITHIN_S, "the share has appeared")
        return team

    def _history_of(self, team):
        """The number of items in the trash, and the sizes of the versions of the thesis."""
        desktop = self._world.desktop
        versions = desktop.cv("history", team / "thesis", "--json")
        return len(desktop.cv("trash", team, "--json")), [row["size"] for row in versions]

    def _problems(self):
        done = self._world.desktop.try_cv("status", "--check", self._world.desktop.mountpoint)
        return done.stdout if done.returncode else ""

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
