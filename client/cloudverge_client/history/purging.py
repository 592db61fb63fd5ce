"""Turns the purge of a path into requests to the metaserver. A preview sends the same requests.

The metaserver takes a large folder in steps, so one purge can be many requests. The caller can give them all one seq
(``Purge.until``), so that a file that is deleted while the purge runs stays in the trash. ``cv purge`` takes the
space's seq just after the mount has committed its unsent changes. With ``Purge.confirmed``, the metaserver refuses the
purge if its files have got further changes during that wait.
"""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Final, Protocol, Self

from msgspec.structs import replace

from cloudverge_client.history.pastfiles import PastFiles, shown
from cloudverge_protocol.errors import Code, ProtocolFault, Refused
from cloudverge_protocol.ids import InodeId
from cloudverge_protocol.keys import Name
from cloudverge_protocol.messages import Purge, PurgeStep
from cloudverge_protocol.messages.past import START, Cursor, Period
from cloudverge_protocol.moments import present

AT_ONCE: Final = 100  # files and folders in one request, so that it ends in time

Send = Callable[[Purge], Awaitable[None]]


class PurgeSource(Protocol):
    """The part of the metaserver's client that is needed here."""

    async def purge_step(self, request: Purge) -> PurgeStep: ...


class PurgeSteps:
    """Sends the requests of one purge. ``snapshots``: the named snapshots that have kept some of its files so far."""

    def __init__(self, meta: PurgeSource, on_step: Callable[[PurgeStep], None]) -> None:
        self._meta, self._on_step = meta, on_step
        self.snapshots = set[Name]()

    async def send(self, request: Purge) -> None:
        """Repeat the request until the metaserver has done its last step."""
        after: Cursor | None = START
        while after is not None:
            step = await self._meta.purge_step(
                replace(request, after=after, keeps_names=bool(self.snapshots))
            )
            self.snapshots.update(step.snapshots)
            self._on_step(step)
            after = step.last


@dataclass(slots=True)
class PurgePlan:
    """The files and folders that have had a path, and whose history a purge of that path removes."""

    path: Sequence[bytes]
    found: set[InodeId]
    items: tuple[int, ...] = ()  # the items whose versions under earlier names are purged, too
    # Inodes that lost the path when their folder was moved, each with the period in which it had the path.
    elsewhere: dict[InodeId, Period | None] = field(default_factory=dict)
    # The number of further such inodes, which the purge does not reach because their moved folder still exists.
    unreached: int = 0

    @classmethod
    async def of(cls, files: PastFiles, path: Sequence[bytes]) -> Self:
        """Find all that has had this path. Raises Refused(NOT_FOUND)."""
        now, (versions, moved) = await files.now(path), await files.own_versions(path)
        found = {present(version.inode.ino) for version in versions} | ({now.ino} if now else set())
        items = tuple(await files.items(path))  # a snapshot may have the file only under an earlier name
        if not found and not moved and not items:
            raise Refused(
                Code.NOT_FOUND, f"there is no history of {shown(path)}: if it was renamed, try its other name"
            )
        plan = cls(path, found, items)
        if moved:
            plan.elsewhere = {
                ino: period for ino, period in (await files.periods(path)).items() if ino not in found
            }
            plan.unreached = len((await files.taken_along(path)).difference(found, plan.elsewhere))
        return plan

    async def run(self, send: Send, form: Purge) -> tuple[int, int]:
        """Send the requests. Returns how many inodes were purged, and how many were spared because they have moved.

        ``form`` is the template of each request, without inodes.
        """
        spared = 0
        for period in sorted(set(self.elsewhere.values()), key=lambda each: each or (0, 0)):
            inos = [ino for ino, own in self.elsewhere.items() if own == period]
            try:
                await _send_all(send, replace(form, period=period), inos)
            except (Refused, ProtocolFault) as error:
                # ProtocolFault means that there are too many files to check against the period.
                if error.code not in (Code.NOT_EMPTY, Code.BAD_REQUEST):
                    raise
                spared += len(inos)
        # Purge the items first. They are found through the versions at this path, so a purge that was interrupted after
        # removing these could not find them again.
        for start in range(0, len(self.items), AT_ONCE):
            await send(replace(form, items=self.items[start : start + AT_ONCE]))
        await _send_all(send, form, list(self.found))
        if not (count := (len(self.found) or len(self.items)) + len(self.elsewhere) - spared):
            why = ", and has versions that never had this path. To remove all," if spared else ":"
            raise Refused(
                Code.NOT_FOUND,
                f"nothing was removed, because {shown(self.path)}, or a folder above it, was renamed or moved{why}"
                " purge the new path. cv log with the old path of that folder shows it",
            )
        return count, spared + self.unreached


async def _send_all(send: Send, form: Purge, inos: list[InodeId], at_once: int = AT_ONCE) -> None:
    for start in range(0, len(inos), at_once):
        part = inos[start : start + at_once]
        try:
            await send(replace(form, inodes=tuple(part)))
        except ProtocolFault:  # very many files are below these inodes, so send half as many at a time
            if len(part) == 1:
                raise
            await _send_all(send, form, part, (len(part) + 1) // 2)
