"""Finds the steps of an undo that would put a database beside logs of another time. It changes no file.

An undo returns only what one device has changed, or what lies below one path. But sqlite applies any log that it finds.
"""

from collections import defaultdict
from collections.abc import Awaitable, Callable, Container, Mapping, Sequence

from cloudverge_client.history.restoredlogs import RestoredLogs, may_be_database
from cloudverge_client.history.undoplan import Place, Step
from cloudverge_client.journal.merging.programfiles import INDEX, database_of, logs_of
from cloudverge_protocol.inodes import Inode
from cloudverge_protocol.moments import DELETED, at_moment, moment_of


def places_of(step: Step, old_places: Mapping[int, Place]) -> tuple[Place, Place]:
    """The name of a step's file before the undo, and after it."""
    place = step.parent, step.name
    if step.kind == "rewrite" and step.now is not None:
        return place, old_places.get(step.now.ino, place)
    return step.place if step.kind == "rename" else place, place


def concerns_database(step: Step) -> bool:
    return any(row is not None and may_be_database(row) for row in (step.then, step.now))


class Mismatches:
    """``named`` gives the file of a name, also in the past. ``theirs``: the files that others have changed later."""

    def __init__(
        self,
        named: Callable[[int, bytes], Awaitable[Inode | None]],
        same_contents: Callable[[Inode, Inode], Awaitable[bool]],
        logs: RestoredLogs,
        theirs: Container[int],
    ) -> None:
        self._named, self._same_contents, self._logs, self._theirs = named, same_contents, logs, theirs

    async def find(self, steps: Sequence[Step], old_places: Mapping[int, Place]) -> dict[Place, list[Step]]:
        """The databases that must stay as they are, with the steps for them and their logs."""
        groups, planned = defaultdict[Place, list[Step]](list), set[Place]()
        for step in steps:
            before, after = places_of(step, old_places)
            if concerns_database(step) or database_of(after) != after:
                groups[database_of(after)].append(step)
            planned.update((before, after))
        found = {}
        for database, group in groups.items():
            for step in group:
                if not await self._fits(step, places_of(step, old_places)[1], planned):
                    found[database] = group
        return found

    async def _fits(self, step: Step, place: Place, planned: Container[Place]) -> bool:
        """Whether the result of a step goes with the files for which there is none."""
        database = database_of(place)
        if place != database:
            return place[1].endswith(INDEX) or database in planned or await self._log_fits(step, place)
        if step.then is None or not may_be_database(step.then):
            return True
        if step.now is not None and await self._same_contents(step.then, step.now):
            return True
        others = [log for log in logs_of(database) if log not in planned and not log[1].endswith(INDEX)]
        return all([await self._database_fits(step.then, log) for log in others])

    async def _database_fits(self, then: Inode, place: Place) -> bool:
        log = await self._named(*place)
        if moment_of(then.ino) == DELETED:
            return log is None or not log.is_file or await self._logs.has_stayed(log, place[1], then)
        return await self._is_as_then(log, place, moment_of(then.ino))

    async def _log_fits(self, step: Step, place: Place) -> bool:
        database = await self._named(*database_of(place))
        if database is None or not may_be_database(database):
            return True
        if step.then is None:
            return database.ino not in self._theirs
        if moment_of(step.then.ino) == DELETED:
            return await self._logs.has_stayed(step.then, place[1], database)
        return await self._is_as_then(database, database_of(place), moment_of(step.then.ino))

    async def _is_as_then(self, now: Inode | None, place: Place, moment: int) -> bool:
        """An empty log is like none."""
        then = await self._named(at_moment(place[0], moment), place[1])
        files = [row for row in (then, now) if row is not None and row.is_file and row.size]
        return not files or (len(files) == 2 and await self._same_contents(*files))
