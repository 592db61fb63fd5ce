"""Judges what programs see. It knows the faults that the test has caused, and nothing of the product."""

import math
from collections import defaultdict
from dataclasses import dataclass
from enum import IntEnum

RECOVERY_S = 25.0  # a fault excuses for this time after its end
TELLING_S = 3.0  # a device needs this time to tell the servers that it has closed a file
SMALL_WORK_S = 12.0
SMALL_BYTES = 5000


class Violation(Exception):
    def __init__(self, rule, details):
        super().__init__(f"{rule}: {details}")


class Fault(IntEnum):
    """Each one also excuses all that those before it do."""

    HICCUP = 1  # a dropped connection or a quick restart: calls may be slow
    OUTAGE = 2  # some servers still answer: calls may fail, and devices may work apart
    ISOLATION = 3  # of one device, which may ignore or lose locks


@dataclass
class Save:
    """A version of a file that only one device writes. Without ``data``, the name is free."""

    device: str
    data: bytes | None
    is_in_place: bool
    began: float
    ended: float = math.inf  # also if it has failed
    is_done: bool = False
    is_synced: bool = False


class Oracle:
    def __init__(self, now):
        self._now = now
        self._faults = []
        self.saves, self.lines = defaultdict(list), defaultdict(list)
        self._winners, self._lock_holders, self._counted = {}, {}, (0, 0.0)

    def fault(self, kind, duration_s, device=None):
        self._faults.append((kind, self._now(), self._now() + duration_s + RECOVERY_S, device))

    def _had(self, least, since, until=math.inf, devices=None):
        return any(
            kind >= least
            and began <= until
            and since <= ended
            and (not devices or device in (None, *devices))
            for kind, began, ended, device in self._faults
        )

    def failed(self, what, began, error):
        if not self._had(Fault.OUTAGE, began):
            raise Violation("needless error", f"{what}: {error}")

    def did_small_work(self, what, began):
        if self._now() - began > SMALL_WORK_S and not self._had(Fault.HICCUP, began):
            raise Violation("small work waited", f"{what} took {self._now() - began:.0f} s")

    def created(self, device, path):
        """An exclusive creation has succeeded."""
        if path in self._winners and not self._had(Fault.OUTAGE, self._winners[path][1]):
            raise Violation("double lease", f"{device} and {self._winners[path][0]} have both created {path}")
        self._winners[path] = device, self._now()

    def locked(self, device):
        for other, since in self._lock_holders.items():
            if not self._had(Fault.ISOLATION, since, devices=(device, other)):
                raise Violation("double lock", f"{device} and {other} hold it")
        self._lock_holders[device] = self._now()

    def unlocking(self, device):
        del self._lock_holders[device]

    def counted(self, device, value):
        """Under the lock, a device has raised the counter to this value."""
        last, since = self._counted
        if value <= last and not self._had(Fault.ISOLATION, since):
            raise Violation("double lock", f"{device} has counted {value} after {last}")
        self._counted = value, self._now()

    def read(self, device, path, began, data):
        """A program has opened the file after ``began``, and read it to its end. None: there is no such file."""
        allowed, may_be_torn = [None], False
        for save in self.saves[path]:
            both = device, save.device
            is_prompt = save.is_in_place or save.is_synced or device == save.device
            is_prompt |= len(save.data or b"") <= SMALL_BYTES and not self._had(Fault.HICCUP, save.began)
            is_over = save.is_done and save.ended < began
            if is_over and is_prompt and not self._had(Fault.OUTAGE, save.began, devices=both):
                allowed, may_be_torn = [], False
            allowed.append(save.data)
            is_untold = self._had(Fault.OUTAGE, save.began, save.ended + TELLING_S, both)
            may_be_torn |= save.is_in_place and (not is_over or is_untold)
        if data not in allowed and not may_be_torn:
            is_whole = data is None or any(data == save.data for save in self.saves[path])
            raise Violation(
                "stale" if is_whole else "cut short", f"{device} has read {_told(data)} in {path}"
            )

    def ended(self, trees):
        """All faults are over, and all devices have synced. ``trees``: the files that each device has."""
        (first, tree), *others = trees.items()
        for device, other in others:
            if differing := [path for path in tree | other if tree.get(path) != other.get(path)]:
                raise Violation("devices differ", f"{first} and {device} in {differing}")
        for path, saves in self.saves.items():
            last = max((index for index, save in enumerate(saves) if save.is_done), default=None)
            if last is None or any(save.is_in_place for save in saves[last + 1 :]):
                continue
            if tree.get(path) not in [save.data for save in saves[last:]]:
                raise Violation("lost", f"{path} has {_told(tree.get(path))}")
        for path, lines in self.lines.items():
            if sorted(lines) != sorted(tree[path].split()) and not self._had(Fault.OUTAGE, 0):
                raise Violation("lost", f"{path} differs in {set(lines) ^ set(tree[path].split())}")
        if missing := self._winners.keys() - tree.keys():
            raise Violation("lost", sorted(missing))
        if (copies := [path for path in tree if "conflict" in path]) and not self._had(Fault.OUTAGE, 0):
            raise Violation("needless conflict", copies)


def _told(data):
    return "no file" if data is None else f"{len(data)} bytes"
