"""Decides which names an undo changes, and how. Pure.

Each name should get back the inode that it had before the operations that are undone. At first, the plan contains every
change of a name that this requires. Then it drops each planned change that would do harm, or that depends on a dropped
change. Above all, an inode may lose its last name only if one of the undone operations has created that inode.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Container, Iterator, Mapping, Sequence
from typing import Literal, NamedTuple

from cloudverge_protocol.inodes import Inode

Kind = Literal["rename", "remove", "restore", "replace", "rewrite", "link"]
Place = tuple[int, bytes]


class Step(NamedTuple):
    """One change of an undo, at ``name`` in ``parent``. ``then`` is the earlier state, and ``now`` the present inode.

    ``rename`` moves ``now`` from ``place`` to the name, and ``link`` gives it the name in addition. ``remove`` deletes
    the name. ``restore`` and ``replace`` put a copy of ``then`` there. ``rewrite`` gives ``now`` its old contents and
    attributes.
    """

    kind: Kind
    parent: int
    name: bytes
    then: Inode | None
    now: Inode | None
    place: Place = (0, b"")


class Wanted(NamedTuple):
    """The inode that a name had.

    If it still exists, ``alive`` is its row. Otherwise the name gets a copy of ``then``.
    """

    ino: int
    alive: Inode | None
    then: Inode | None

    @property
    def is_deleted_folder(self) -> bool:
        return self.alive is None and self.then is not None and self.then.is_dir


class NamePlan:
    """The changes of names that are possible. After construction, ``wanted`` and ``leaving`` have only these.

    ``wanted`` has the inode that each name should get, and ``found`` the one that it has now. ``leaving`` lists the
    names that may lose their present inode. ``gone`` has the deleted folders that contain wanted names.

    The last two arguments describe the other parts of a large undo: ``returning`` has the deleted folders that they
    bring back, and ``emptied`` the number of names that they remove from each folder.
    """

    def __init__(
        self,
        wanted: Mapping[Place, Wanted],
        found: Mapping[Place, Inode],
        leaving: Collection[Place],
        created: Collection[int],
        gone: Collection[int],
        returning: Collection[int] = (),
        emptied: Mapping[int, int] | None = None,
    ) -> None:
        self.wanted, self.leaving = dict(wanted), {place: found[place] for place in leaving}
        self._found, self._created, self._gone = found, created, gone
        self._returning, self._emptied = returning, emptied or {}
        while self._drop_arrivals() | self._drop_departures():
            pass

    def restored_folders(self) -> set[int]:
        """The deleted folders that come back."""
        return {each.ino for each in self.wanted.values() if each.is_deleted_folder}

    def emptied(self) -> Counter[int]:
        """How many names this plan removes from each folder, less those that it adds."""
        counts = Counter(parent for parent, _ in self.leaving)
        counts.subtract(parent for parent, _ in self.wanted)
        return counts

    def _drop_arrivals(self) -> bool:
        returning = {each.ino for each in self.wanted.values()}
        movable = {inode.ino for inode in self.leaving.values()}
        dropped = [
            place
            for place, each in self.wanted.items()
            if (place[0] in self._gone and place[0] not in returning and place[0] not in self._returning)
            or (each.alive is not None and each.alive.is_dir and each.ino not in movable)
            or (place in self._found and place not in self.leaving and not self._merges(place))
        ]
        for place in dropped:
            del self.wanted[place]
        return bool(dropped)

    def _merges(self, place: Place) -> bool:
        """Whether a deleted folder is wanted where a folder stays. The present folder then takes its contents."""
        return self.wanted[place].is_deleted_folder and self._found[place].is_dir

    def _drop_departures(self) -> bool:
        returning = {each.ino for each in self.wanted.values() if each.alive is not None}
        lost = Counter(inode.ino for inode in self.leaving.values())
        emptied = self.emptied()
        emptied.update(self._emptied)
        count = len(self.leaving)
        for place, inode in list(self.leaving.items()):
            if inode.is_dir:
                may_go = inode.ino in self._created and emptied[inode.ino] >= inode.entries
            else:
                may_go = inode.ino in self._created or lost[inode.ino] < inode.nlink
            if not may_go and inode.ino not in returning:
                del self.leaving[place]
                lost[inode.ino] -= 1
        return len(self.leaving) < count

    def steps(self) -> list[Step]:
        """The steps of the plan. Removals come first, because they free quota."""
        leaving, names, steps = dict(self.leaving), defaultdict[int, list[Place]](list), []
        for place, inode in leaving.items():
            names[inode.ino].append(place)
        for place, (ino, alive, _) in self.wanted.items():
            if alive is not None and names[ino]:
                away = names[ino].pop()
                steps.append(Step("rename", *place, None, leaving.pop(away), away))
            elif alive is not None:
                steps.append(Step("link", *place, None, alive))
        for place, (_, alive, then) in self.wanted.items():
            if alive is not None or then is None:
                continue
            now = self._found.get(place)
            is_spare = now is not None and now.ino in self._created and now.is_dir == then.is_dir
            if now is not None and (place not in self.leaving or (place in leaving and is_spare)):
                leaving.pop(place, None)
                steps.append(Step("replace", *place, then, now))
            else:
                steps.append(Step("restore", *place, then, None))
        # Remove contents before their folder: they usually have higher inode numbers.
        removed = sorted(leaving.items(), key=lambda each: -each[1].ino)
        steps.sort(key=lambda step: step.parent)
        return [Step("remove", *place, None, inode) for place, inode in removed] + steps


def as_links(steps: Sequence[Step], inos: Container[int]) -> Iterator[Step]:
    """Replace each rename of ``inos`` by a removal and a link, if another hard link keeps the file alive meanwhile."""
    removed = Counter(step.now.ino for step in steps if step.kind == "remove" and step.now)
    for step in steps:
        now = step.now
        if step.kind == "rename" and now and now.ino in inos and removed[now.ino] + 1 < now.nlink:
            removed[now.ino] += 1
            yield Step("remove", *step.place, None, now)
            yield Step("link", step.parent, step.name, None, now)
        else:
            yield step
