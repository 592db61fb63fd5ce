"""Finds each pin again after renames, saves and deletions (invariant I32). No pin ends here."""

import os
import re
from collections.abc import Iterable
from pathlib import PurePosixPath
from typing import Final

import trio
from msgspec.structs import replace

from cloudverge_client.journal.recovery import Departure
from cloudverge_client.pins.pinlist import Pin
from cloudverge_client.pins.renames import RecentRenames
from cloudverge_client.pins.walking import DEPTH_MAX, Walker
from cloudverge_protocol.ids import ROOT_INODE
from cloudverge_protocol.inodes import Inode
from cloudverge_protocol.operations import Rename

SAVE_WITHIN_S: Final = 60.0
_BACKUP: Final = re.compile(r"^[~#]|(~|___|\.(bak|backup|old|orig|tmp|sw.|\d{1,2}))$", re.IGNORECASE)


def is_backup(path: str, moved_to: str) -> bool:
    """Whether a rename looks like the first step of a save, such as that of ``thesis`` to ``thesis~``. Pure."""
    return any(map(_BACKUP.search, set(moved_to.split("/")) - set(path.split("/"))))


def place_after(first: tuple[int, bytes], ops: Iterable[Departure]) -> tuple[int, bytes]:
    """The folder and name to which these renames lead. A deletion leads back to the first ones. Pure."""
    place = first
    for op in ops:
        if op.name != place[1] or op.parent != place[0]:
            continue
        if not isinstance(op, Rename):
            place = first
        elif not is_backup(os.fsdecode(op.name), os.fsdecode(op.new_name)):
            place = op.new_parent, op.new_name
    return place


def last_place(first: tuple[int, bytes], ops: Iterable[Departure]) -> tuple[int, bytes]:
    """The second choice after ``place_after``. It also follows renames to the names of backups. Pure.

    A checkout deletes a name and creates it again. So a deleted name stays, unless another file is renamed to it.
    """
    place, is_deleted = first, False
    for op in ops:
        if (op.parent, op.name) == place:
            is_deleted = not isinstance(op, Rename)
            if isinstance(op, Rename):
                place = op.new_parent, op.new_name
            elif is_backup(os.fsdecode(first[1]), os.fsdecode(op.name)):
                place = first  # other files will use this temporary name, too
        elif is_deleted and isinstance(op, Rename) and (op.new_parent, op.new_name) == place:
            place, is_deleted = first, False
    return place


class Following:
    """For one look at all pins, at the time ``now_s``. The methods raise as those of ``Walker`` do."""

    def __init__(self, walker: Walker, renames: RecentRenames, now_s: float) -> None:
        self._walker, self._renames, self._now_s = walker, renames, now_s
        self._steps: dict[tuple[int, str], Inode | None] = {}

    async def follow(self, pins: Iterable[Pin]) -> tuple[Pin, ...]:
        """The pins as they are now."""
        found = [each for pin in pins for each in await self._follow(pin)]
        chosen = {pin.path: pin for pin in found if not pin.former}
        return tuple(({pin.path: pin for pin in found} | chosen).values())

    async def _follow(self, pin: Pin) -> list[Pin]:
        if not pin.path:
            above = await self._path_of(pin.folder, pin.folder)
            path = str(PurePosixPath(above, pin.name)) if above else await self._path_of(pin.ino, pin.folder)
            pin = replace(pin, path=path or f"/{pin.name}")
        if pin.former_until is not None and pin.former_until < self._now_s:
            pin = replace(pin, former="", former_until=None)
        here, exists = await self._at(pin.path, pin)
        if not exists or here.ino != pin.ino:
            if (moved_to := await self._new_path(pin)) not in ("", pin.path):
                here = await self._moved(pin, moved_to)
            elif not exists and pin.former and is_backup(pin.former, pin.path):
                here, _ = await self._at(pin.former, replace(pin, former=""))
            elif (moved_to := await self._path_of_successor(pin)) not in ("", pin.path):
                here = await self._moved(pin, moved_to)
        if here.former:
            again, exists = await self._at(here.former, replace(here, former="", former_until=None))
            if exists:
                is_left = is_backup(here.former, here.path) or here.former == here.path
                return [again] if is_left else [again, replace(here, former="", former_until=None)]
        return [here]

    async def _new_path(self, pin: Pin) -> str:
        row = await self._walker.row_of(pin.ino)
        return "" if row is None or row.nlink < pin.links else await self._path_of(pin.ino, pin.folder)

    async def _path_of_successor(self, pin: Pin) -> str:
        """Where a file is that was both renamed and replaced by a save. Empty if it was deleted."""
        if pin.name != PurePosixPath(pin.path).name:
            return ""  # a folder above it was missing already
        await trio.lowlevel.checkpoint()  # thousands of pins can each go through thousands of changes
        ops = await self._renames.since_loss_of(pin.ino)
        for replay in (place_after, last_place):
            folder, name = replay(pin.place, ops)
            if (row := await self._walker.at(folder, name)) is not None:
                break
        above = await self._path_of(folder, folder) if row is not None and row.is_dir == pin.is_dir else ""
        return above and str(PurePosixPath(above, os.fsdecode(name)))

    async def _moved(self, pin: Pin, path: str) -> Pin:
        former = pin.former if pin.former and is_backup(pin.former, pin.path) else pin.path
        until = None if is_backup(former, path) else self._now_s + SAVE_WITHIN_S
        return (await self._at(path, replace(pin, former=former, former_until=until)))[0]

    async def _at(self, path: str, pin: Pin) -> tuple[Pin, bool]:
        """The pin at this path, and whether the path exists."""
        folder, name, ino, is_dir, links = int(ROOT_INODE), "", int(ROOT_INODE), True, 1
        for step in PurePosixPath(path).parts[1:]:
            row = None
            if is_dir:
                folder, name = ino, step
                if (folder, name) not in self._steps:
                    self._steps[folder, name] = await self._walker.at(folder, os.fsencode(name))
                row = self._steps[folder, name]
            if row is None:
                return replace(pin, folder=folder, name=name, path=path), False
            ino, is_dir, links = row.ino, row.is_dir, 1 if row.is_dir else row.nlink
        return replace(pin, ino=ino, folder=folder, name=name, is_dir=is_dir, path=path, links=links), True

    async def _path_of(self, ino: int, last_folder: int) -> str:
        """Empty if the inode has no name."""
        names: list[str] = []
        while ino != ROOT_INODE:
            row = await self._walker.row_of(ino)
            place = None if row is None else await self._walker.place_of(row, last_folder)
            if place is None or len(names) > DEPTH_MAX:
                return ""
            ino = place[0]
            names.append(os.fsdecode(place[1]))
        return "/" + "/".join(reversed(names))
