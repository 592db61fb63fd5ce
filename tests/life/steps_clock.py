"""Steps in which the date is wrong for some minutes, while all other clocks go on as before."""

import os

from tests.life.edits import Edit, remove
from tests.life.oracle import DAY_S

LEAP_S = 400 * DAY_S  # longer than anything is kept


class ClockSteps:
    def __init__(self, life, world):
        self._life, self._world = life, world

    def leap_forward(self):
        self._leap(LEAP_S)

    def leap_back(self):
        self._leap(-LEAP_S)

    def _leap(self, seconds):
        """``Life.check`` then looks for the versions from before, during and after the leap."""
        life, device = self._life, self._life.device()
        kept, deleted = life.save(device), life.save(device)
        life.idle([130])
        node = life.tree[deleted]
        life.edit(device, Edit(remove, (deleted,)))
        for leap_s in (seconds, -seconds):
            print(f"  the date leaps by {leap_s // DAY_S} days")
            self._world.leap(leap_s)
            listed = [os.fsencode(row["path"]) for row in device.cv("trash", device.root, "--json")]
            assert b"/life/" + deleted in listed, f"the leap has erased {deleted} from the trash: {listed}"
            life.save(device, kept)
            if self._world.backups:
                self._world.backups.run(life.tree)
        life.idle([130])
        life.save(device, kept)
        with life.changing(device, by_product=True):
            device.cv("restore", device.path(deleted))
        assert life.tree[deleted] == node, f"{life.tree[deleted]} is not {node}"
