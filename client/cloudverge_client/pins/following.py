"""Finds each pin again after renames, saves and deletions (invariant I32). It never unpins a file.

A pin should follow a real rename, but many programs also save a file by renaming. So a pin has both a path and the
inode that it last led to. There are three cases:

- The inode is still at the path: nothing changes.
- The inode has another name, and it is not like that of an editor's backup file (report.odt~): the pin moves
  there. If its ``former`` path exists again within SAVE_WITHIN_S, the rename may have been part of a save, so that path
  gets a pin, too.
- The inode was deleted, or its new name looks like a backup: the pin is *in doubt*, and the recent renames decide
  (``successors``). If they lead to no file, the pin stays at its path, and waits for a new file there.

Example: Ann has pinned report.odt. Her editor renames it to report.odt~ and writes a new report.odt, and the pin stays
with that name. When she renames the file to final.odt, the pin moves along.
"""

import os
from collections.abc import Iterable
from pathlib import PurePosixPath
from typing import Final

import trio
from msgspec.structs import replace

from cloudverge_client.pins.pinlist import PINS_MAX, Pin
from cloudverge_client.pins.renames import RecentRenames
from cloudverge_client.pins.successors import Place, Successors, Trail, is_backup
from cloudverge_client.pins.walking import DEPTH_MAX, Walker
from cloudverge_protocol.ids import ROOT_INODE
from cloudverge_protocol.inodes import Inode

SAVE_WITHIN_S: Final = 60.0


def _is_at_backup(pin: Pin) -> bool:
    return bool(pin.former) and is_backup(pin.former, pin.path)


class Following:
    """Follows all pins once, at the time ``now_s``. The methods raise as those of ``Walker`` do."""

    def __init__(self, walker: Walker, renames: RecentRenames, now_s: float) -> None:
        self._walker, self._renames, self._now_s = walker, renames, now_s
        self._steps: dict[tuple[int, str], Inode | None] = {}
        self._walks: dict[tuple[str, Pin], tuple[Pin, bool]] = {}
        self.missing: set[Pin] = set()  # after ``follow``: the pins whose paths do not exist

    async def follow(self, pins: Iterable[Pin]) -> tuple[Pin, ...]:
        """The pins as they are now."""
        pins = [await self._refreshed(pin) for pin in pins]
        paths = {pin: await self._path_of_inode(pin) for pin in pins}
        followed = {
            pin: await self._follow(pin, paths[pin], None)
            for pin in pins
            if not await self._is_in_doubt(pin, paths[pin])
        }
        was_there = {pin for each in followed.values() for pin in each if await self._exists(pin)}
        trails = await self._trails([pin for pin in pins if pin not in followed])
        if trails:  # drop the cached lookups, because a save can have ended while the oplog was read
            self._steps.clear()
            self._walks.clear()
            paths = {pin: await self._path_of_inode(pin) for pin in trails}
        followed |= {pin: await self._follow(pin, paths[pin], trail) for pin, trail in trails.items()}
        is_full = sum(map(len, followed.values())) > PINS_MAX
        moved = [each for pin in pins for each in (followed[pin][-1:] if is_full else followed[pin])]
        found = [each for pin in moved for each in await self._with_former(pin)]
        self.missing = {pin for pin in found if pin not in was_there and not await self._exists(pin)}
        # Pins that meet at one path stay separate as long as each may return to its own former path.
        return tuple({(pin.path, pin.former): pin for pin in found}.values())

    async def _refreshed(self, pin: Pin) -> Pin:
        if not pin.path:
            above = await self._path_of(pin.folder, pin.folder)
            path = str(PurePosixPath(above, pin.name)) if above else await self._path_of(pin.ino, pin.folder)
            pin = replace(pin, path=path or f"/{pin.name}")
        if pin.former_until is not None and pin.former_until < self._now_s:
            pin = replace(pin, former="", former_until=None)
        return pin

    async def _path_of_inode(self, pin: Pin) -> str:
        """The present path of the pinned inode, or "" if its name was deleted or replaced."""
        here, exists = await self._at(pin.path, pin)
        if exists and here.ino == pin.ino:
            return pin.path
        row = await self._walker.row_of(pin.ino) if pin.ino else None
        return "" if row is None or row.nlink < pin.links else await self._path_of(pin.ino, pin.folder)

    async def _is_in_doubt(self, pin: Pin, path: str) -> bool:
        """Whether a save can have given the file another inode. ``path`` is where the pinned inode is now."""
        if path == pin.path:
            if not _is_at_backup(pin):
                return False
            folder = (await self._at(pin.former, pin))[0].folder
            return self._renames.has_changed(folder, await self._walker.row_of(folder))
        if pin.name != PurePosixPath(pin.path).name or pin in self._renames.missing:
            return False  # the file, or a folder above it, was already missing when the pins were followed earlier
        return not path or is_backup(pin.path, path)

    async def _trails(self, pins: list[Pin]) -> dict[Pin, Trail]:
        trails, to_end = {}, False
        for pin in pins:
            original = None
            if _is_at_backup(pin):
                former, _ = await self._at(pin.former, pin)
                original = former.place if former.name == PurePosixPath(pin.former).name else None
            trails[pin] = Trail(pin.ino, pin.place, original)
            to_end |= not await self._exists(pin)
        if trails:
            await self._renames.replay(Successors(trails.values()), to_end=to_end)
        return trails

    async def _follow(self, pin: Pin, path: str, trail: Trail | None) -> list[Pin]:
        here, exists = await self._at(pin.path, pin)
        paths = [path] if path else []
        if trail is not None:
            if not (names := await self._existing(trail.names, pin)):
                self._renames.repeat_if_behind(trail.seq)
            paths = names or paths or (await self._existing(trail.backups, pin))[-1:]
            if self._renames.has_gap and path and not (names or exists or _is_at_backup(pin)):
                # Some renames are unknown, so the inode may now be a mere backup, while the saved file is elsewhere.
                # Keep a pin at the old path, too, so that the status shows it as missing.
                return [replace(here, ino=0, is_dir=False), *await self._moved(pin, path)]
        if not paths and not exists and _is_at_backup(pin):
            here, _ = await self._at(pin.former, replace(pin, former=""))
        found = []
        for each in paths:
            found += [here] if each == pin.path else await self._moved(pin, each)
        return found or [here]

    async def _with_former(self, here: Pin) -> list[Pin]:
        if here.former:
            again, exists = await self._at(here.former, replace(here, former="", former_until=None))
            if exists:
                is_left = is_backup(here.former, here.path) or here.former == here.path
                return [again] if is_left else [again, replace(here, former="", former_until=None)]
        return [here]

    async def _existing(self, places: Iterable[Place], pin: Pin) -> list[str]:
        paths = []
        for folder, name in places:
            row = await self._walker.at(folder, name)
            if (
                row is not None
                and row.is_dir == pin.is_dir
                and (above := await self._path_of(folder, folder))
            ):
                paths.append(str(PurePosixPath(above, os.fsdecode(name))))
        # Let other tasks run, because thousands of pins can each read long folders.
        await trio.lowlevel.checkpoint()
        return paths

    async def _exists(self, pin: Pin) -> bool:
        return (await self._at(pin.path, pin))[1]

    async def _moved(self, pin: Pin, path: str) -> list[Pin]:
        """The pin moved to a new path.

        If a is renamed to b, and to c within SAVE_WITHIN_S, the result is two pins at c, with the ``former`` paths a
        and b.
        """
        former = pin.former if _is_at_backup(pin) and path != f"{pin.path}~" else pin.path
        until = None if is_backup(former, path) else self._now_s + SAVE_WITHIN_S
        earlier = [pin] if until is not None and pin.former_until is not None else []
        moved = (*earlier, replace(pin, former=former, former_until=until))
        return [(await self._at(path, each))[0] for each in moved]

    async def _at(self, path: str, pin: Pin) -> tuple[Pin, bool]:
        """The pin at this path, and whether the path exists."""
        if (path, pin) not in self._walks:
            self._walks[path, pin] = await self._walk(path, pin)
        return self._walks[path, pin]

    async def _walk(self, path: str, pin: Pin) -> tuple[Pin, bool]:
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
        """The present path of an inode, or "" if it has no name."""
        names: list[str] = []
        while ino != ROOT_INODE:
            row = await self._walker.row_of(ino)
            place = None if row is None else await self._walker.place_of(row, last_folder)
            if place is None or len(names) > DEPTH_MAX:
                return ""
            ino = place[0]
            names.append(os.fsdecode(place[1]))
        return "/" + "/".join(reversed(names))
