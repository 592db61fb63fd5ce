"""Finds each pin again after renames, saves and deletions (invariant I32). No pin ends here."""

import os
from collections.abc import Iterable
from pathlib import PurePosixPath
from typing import Final

import trio
from msgspec.structs import replace

from cloudverge_client.pins.pinlist import Pin
from cloudverge_client.pins.renames import RecentRenames
from cloudverge_client.pins.successors import is_backup, places_after
from cloudverge_client.pins.walking import DEPTH_MAX, Walker
from cloudverge_protocol.ids import ROOT_INODE
from cloudverge_protocol.inodes import Inode

SAVE_WITHIN_S: Final = 60.0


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
        is_aside = bool(pin.former) and is_backup(pin.former, pin.path)
        is_same = exists and here.ino == pin.ino
        if not is_same or (is_aside and self._renames.may_have_missed):
            moved_to = pin.path if is_same else await self._new_path(pin)
            if moved_to in ("", pin.path) or is_backup(pin.path, moved_to):
                moved_to = await self._path_of_successor(pin, is_aside, not exists) or moved_to
            if moved_to not in ("", pin.path):
                here = await self._moved(pin, moved_to)
            elif not exists and is_aside:
                here, _ = await self._at(pin.former, replace(pin, former=""))
        if here.former:
            again, exists = await self._at(here.former, replace(here, former="", former_until=None))
            if exists:
                is_left = is_backup(here.former, here.path) or here.former == here.path
                return [again] if is_left else [again, replace(here, former="", former_until=None)]
        return [here]

    async def _new_path(self, pin: Pin) -> str:
        row = await self._walker.row_of(pin.ino)
        return "" if row is None or row.nlink < pin.links else await self._path_of(pin.ino, pin.folder)

    async def _path_of_successor(self, pin: Pin, is_aside: bool, is_missing: bool) -> str:
        """Where a file is that was both renamed and replaced by a save. Empty if it was deleted.

        ``is_aside``: the pin is at the name of a backup. ``is_missing``: its path does not exist.
        """
        if pin.name != PurePosixPath(pin.path).name:
            return ""  # a folder above it was missing already
        await trio.lowlevel.checkpoint()  # thousands of pins can each go through thousands of changes
        ops = await self._renames.since_loss_of(pin, is_missing)
        original = None
        if is_aside:
            former, _ = await self._at(pin.former, pin)
            original = former.place if former.name == PurePosixPath(pin.former).name else None
        for folder, name in places_after(pin.ino, pin.place, original, ops):
            row = await self._walker.at(folder, name)
            if (
                row is not None
                and row.is_dir == pin.is_dir
                and (above := await self._path_of(folder, folder))
            ):
                return str(PurePosixPath(above, os.fsdecode(name)))
        return ""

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
