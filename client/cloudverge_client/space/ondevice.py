"""What a mount keeps on this device: pins, limits, and the requests of ``cv pin``, ``unpin``, ``evict`` and ``limit``.

Requests come through the mount's control socket, as JSON objects (see ``requests``). The limits are those of ``cv
limit``, such as the size of the cache.
"""

import contextlib
import os
import stat
from collections.abc import AsyncIterator, Callable, Mapping
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Final

import msgspec
import trio
from msgspec.structs import replace

from cloudverge_client.filedata.content import Content
from cloudverge_client.filedata.limits import Limits
from cloudverge_client.journal.amend import uncommitted
from cloudverge_client.journal.reconcile import Others
from cloudverge_client.localdisk import disk_fault
from cloudverge_client.metadata.workingset import NotLoaded
from cloudverge_client.operations.incomplete import lack_in_words
from cloudverge_client.pins import walking
from cloudverge_client.pins.fetching import PART_BYTES, Fetcher
from cloudverge_client.pins.filestates import STATE, FileStates
from cloudverge_client.pins.keeper import Keeper
from cloudverge_client.pins.pinlist import Pin, PinList
from cloudverge_client.pins.renames import RecentRenames
from cloudverge_client.pins.store import KeptStore
from cloudverge_client.pins.tables import Tables, Version
from cloudverge_client.space.requests import (
    Answer,
    Handler,
    LimitRequest,
    PathRequest,
    PreviousRequest,
    handler,
)
from cloudverge_client.space.vfs import Vfs
from cloudverge_client.status import (
    MountStatus,
    PinStatus,
)
from cloudverge_client.tasks import Task
from cloudverge_client.words.limits import LEAST
from cloudverge_client.words.pendingwork import size_in_words
from cloudverge_host.files import write_atomically
from cloudverge_protocol import jsontext
from cloudverge_protocol.errors import (
    ChunkFault,
    CloudVergeError,
    Code,
    NoRoom,
    Refused,
    Unavailable,
    file_error,
)
from cloudverge_protocol.extents import clip
from cloudverge_protocol.ids import ROOT_INODE, InodeId
from cloudverge_protocol.inodes import Extent, Extents, Inode, Upload

LIMITS: Final = "limits.json"
SYMLINKS_MAX: Final = 40
FINISH_S: Final = 2.0


def _shown(request: PathRequest, path: str = "") -> str:
    """A path in the space as the user knows it; by default, that of the request."""
    return str(Path(request.mountpoint, (path or request.path).lstrip("/")))


class OnDevice:
    """Runs the pins of a mount, and answers these requests.

    ``handlers`` has the function for each request. ``limits`` are those from the mount's options.
    """

    def __init__(
        self,
        vfs: Vfs,
        content: Content,
        store: KeptStore,
        folder: Path,
        limits: Mapping[str, int],
        *,
        is_on_servers_disk: Callable[[], bool] = lambda: False,
    ) -> None:
        self._is_on_servers_disk = is_on_servers_disk
        self._vfs, self._content, self._store, self._folder = vfs, content, store, folder
        pins = PinList(folder)
        renames = RecentRenames(vfs.catch_up, pins, vfs.ledger.seq, uncommitted(vfs.ledger, Others(0)))
        self._keeper = Keeper(vfs.ledger, vfs.runner, vfs.walker, store, pins, renames)
        self._fetcher = Fetcher(vfs.ledger, vfs.runner, vfs.writer, vfs.walker, content, store, self._keeper)
        self._states = FileStates(
            vfs.ledger, vfs.content, vfs.gate, vfs.walker, content, store, self._keeper, self._fetcher
        )
        self._changing = trio.Lock()
        self._limits = self._stored_limits() | dict(limits)
        self._apply_limits()
        vfs.subscribe(self._keeper)
        vfs.xattrs.offer(STATE, self._states.attribute)
        self.handlers: dict[str, Handler] = {
            "pin": handler(PathRequest, self._pin),
            "unpin": handler(PathRequest, self._unpin),
            "pins": handler(PathRequest, self._pins),
            "previous": handler(PreviousRequest, self._previous),
            "evict": handler(PathRequest, self._evict),
            "limit": handler(LimitRequest, self._limit),
        }

    async def run(self) -> None:
        """The background work, until cancelled."""
        async with trio.open_nursery() as nursery:
            Task.LISTINGS.start(nursery, self._vfs.listings.run)
            Task.PINS.start(nursery, self._keeper.run)
            Task.PINNED_BYTES.start(nursery, self._fetcher.run)
            if self._is_on_servers_disk():
                Task.IDLE_CACHE.start(nursery, self._shrink_cache)

    async def _shrink_cache(self) -> None:
        await self._content.shrink_idle_cache(lambda: not self._limits.get("cache"), self._is_cache_redundant)

    def _is_cache_redundant(self) -> bool:
        ledger = self._vfs.ledger
        has_unsent = len(ledger.outbox) or len(ledger.holding) or ledger.pendings
        return not (has_unsent or ledger.rights.contact.is_away) and self._is_on_servers_disk()

    async def finish(self) -> None:
        """Before an unmount, wait briefly until the pinned files that have just changed are stored on this device."""
        with trio.move_on_after(FINISH_S):
            await self._vfs.listings.restore()
            await self._keeper.progress.until(lambda: self._is_complete or self.troubles())

    def close(self) -> None:
        """After ``run`` has ended."""
        self._store.close()

    # --- status ------------------------------------------------------------------------------------------

    @property
    def _is_complete(self) -> bool:
        return not self._keeper.pins.pins or (self._keeper.is_current and self._is_downloaded)

    @property
    def _is_downloaded(self) -> bool:
        return self._fetcher.is_done and not self._keeper.awaits_uploads

    def status(self) -> MountStatus:
        """The keys ``pinned`` and ``limits`` of ``cv status``."""
        left = self._fetcher.left.values()
        pinned: PinStatus = {
            "pins": len(self._keeper.pins.distinct),
            "deleted": sum(map(self._is_deleted, self._keeper.pins.distinct)),
            "bytes": self._store.size_bytes,
            "files_to_fetch": sum(files for files, _ in left),
            "bytes_to_fetch": sum(size for _, size in left),
            "is_downloaded": self._is_downloaded,
            "is_complete": self._is_complete,
            "upload_progress": sum(row.version for _, _, row in self._keeper.awaited()),
        }
        return {"pinned": pinned, "limits": {name: self._limits.get(name, 0) for name in LEAST}}

    def troubles(self) -> list[str]:
        """Why pinned files are missing, for ``cv status``."""
        found, failure = [self._keeper.pins.trouble], self._fetcher.failure
        advice = "keep that device online"
        if self._vfs.ledger.rights.contact.is_away:
            advice = "cv pin --previous FILE COPY gives you the last complete version, if this device had one"
            lacks = self._fetcher.left or self._keeper.trouble
            found += ["some pinned files are not on this device yet: cv pin lists them"] if lacks else []
        elif self._keeper.trouble:
            found.append(f"pinned folders cannot be followed: {self._keeper.trouble}")
        elif failure is not None:
            what = "pinned files" if failure[0] is None else f"the pinned file {self._path_of(failure[0])}"
            found.append(f"downloading {what} has paused: {failure[1].message}")
        for folder, name, row in islice(self._keeper.awaited(), 1):
            path = self._vfs.known_paths([InodeId(folder)]).path(folder, name)
            lack = lack_in_words(row, Upload.unpack(row.upload))
            found.append(f"the pinned file {path} is not here yet ({lack}): {advice}")
        return [each for each in found if each]

    def _path_of(self, version: Version | Pin) -> str:
        if isinstance(version, Pin) and (version.path or version.ino == ROOT_INODE):
            return version.path or "/"
        folder, name = version.place if isinstance(version, Pin) else (version.folder, version.name)
        return self._vfs.known_paths([InodeId(folder)]).path(folder, name)

    # --- pins --------------------------------------------------------------------------------------------

    async def _find(self, request: PathRequest) -> tuple[Pin, Inode]:
        """The pin that the path of the request would get."""
        row, folder, name = await self._vfs.runner.retry(self._vfs.view.row, ROOT_INODE), ROOT_INODE, ""
        for name in Path(request.path).parts:
            folder, found = (
                row.ino,
                await self._vfs.walker.at(row.ino, os.fsencode(name)) if row.is_dir else None,
            )
            if found is None:
                hint = ": earlier states and the trash stay on the servers" if name.startswith(".") else ""
                raise Refused(Code.NOT_FOUND, f"{_shown(request)} is no file or folder of this space{hint}")
            row = found
        return Pin(row.ino, folder, name, row.is_dir, str(Path("/", request.path))), row

    async def _pin(self, request: PathRequest) -> Answer:
        """Pin a path. Returns when the files are listed; the status tells when their bytes have arrived."""
        for each in reversed(await self._with_targets(request)):
            await self._pin_path(each)
        return {"done": True}

    async def _with_targets(self, request: PathRequest) -> list[PathRequest]:
        """The request, and one for each path that its symlink leads to. Raises Refused if that is not in the space."""
        chain, top = [request], Path(request.mountpoint)
        while stat.S_ISLNK((row := (await self._find(chain[-1]))[1]).mode):
            target = Path(os.path.normpath(Path(_shown(chain[-1])).parent / os.fsdecode(row.target)))  # noqa: ASYNC240
            if not target.is_relative_to(top) or len(chain) > SYMLINKS_MAX:
                raise Refused(
                    Code.INVALID,
                    f"{_shown(request)} is a symlink that leads to no file of this space: pin its target",
                )
            chain.append(replace(request, path=str(target.relative_to(top))))
        return chain

    async def _pin_path(self, request: PathRequest) -> None:
        async with self._changing:
            (pin, _), before = await self._find(request), self._keeper.pins.pins
            if any(each.path == pin.path and not each.former for each in before):
                await self._keeper.look()
            else:
                try:
                    await self._add(pin, _shown(request))
                except CloudVergeError:
                    with contextlib.suppress(CloudVergeError):
                        await self._keeper.change(
                            each for each in self._keeper.pins.pins if each.place != pin.place
                        )
                    raise

    async def _add(self, pin: Pin, path: str) -> None:
        room, held = self._store.room_bytes(), self._store.size_bytes
        await self._keeper.change((*self._keeper.pins.pins, pin))
        needed = await self._store.write(Tables.missing_bytes) + max(0, self._store.size_bytes - held)
        if needed > room:
            raise NoRoom(
                Code.NO_SPACE,
                f"{path} is not pinned: it needs {size_in_words(needed)}, but the disk of {self._folder} can take "
                f"{size_in_words(room)}. Free some space, or pin a smaller folder",
            )

    async def _unpin(self, request: PathRequest) -> Answer:
        """Remove the pin of a path, and the pins below it."""
        async with self._changing:
            pins, held = self._keeper.pins.pins, self._store.size_bytes
            gone = [each for each in pins if Path(self._path_of(each)).is_relative_to(f"/{request.path}")]
            try:
                pin, _ = await self._find(request)
            except CloudVergeError:
                if not gone:
                    raise
            else:
                gone = [each for each in pins if self._is_at_or_below(each, pin)]
                with contextlib.suppress(CloudVergeError):
                    targets = {str(Path("/", each.path)) for each in await self._with_targets(request)}
                    gone += [each for each in pins if each.path in targets and each not in gone]
                if not gone:
                    raise Refused(
                        Code.NOT_FOUND, self._why_pinned(request, pin) or f"{_shown(request)} is not pinned"
                    )
            with contextlib.suppress(Unavailable):  # offline, the bytes are freed later
                await self._keeper.change(each for each in pins if each not in gone)
                if not self._store.is_empty:
                    await self._store.write(Tables.sync)
        return {
            "unpinned": len(set(map(self._path_of, gone))),
            "freed_bytes": max(0, held - self._store.size_bytes),
        }

    def _is_at_or_below(self, pin: Pin, other: Pin) -> bool:
        return pin.ino == other.ino or (other.is_dir and self._keeper.is_within(pin.folder, other.ino))

    def _why_pinned(self, request: PathRequest, pin: Pin) -> str:
        over = self._keeper.pin_over(pin.ino) or self._keeper.pin_over(pin.folder)
        if over is None:
            return ""
        path = _shown(request, self._path_of(pin))
        if over.ino == pin.ino:
            return f"{path} is pinned: cv unpin frees its space"
        return f"{path} is in the pinned folder {_shown(request, self._path_of(over))}: use cv unpin on that folder"

    async def _pins(self, request: PathRequest) -> Answer:
        """All pins, and some of the files that they lack."""
        pins = [
            {"path": self._path_of(pin), "state": await self._state_of(pin)}
            for pin in self._keeper.pins.distinct
        ]
        wanted = (
            [] if self._store.is_empty else await self._store.read(partial(Tables.wanted, after=0, count=20))
        )
        return {
            "pins": pins,
            "lacking": [self._path_of(each) for each in wanted],
            "troubles": self.troubles(),
        }

    async def _state_of(self, pin: Pin) -> str:
        return "deleted" if self._is_deleted(pin) else await self._states.of(pin.ino)

    def _is_deleted(self, pin: Pin) -> bool:
        node = self._vfs.ledger.rows.node(pin.ino)
        return not pin.ino or (node is not None and (node.row is None or node.row.nlink < pin.links))

    async def _previous(self, request: PreviousRequest) -> Answer:
        """Copy the last whole version of a pinned file to the absolute path ``to``, which must not exist."""
        path = Path(request.path)
        folder, name = (
            (await self._find(replace(request, path=str(path.parent))))[0].ino,
            os.fsencode(path.name),
        )
        version = None if self._store.is_empty else await self._store.read(lambda t: t.whole_at(folder, name))
        if version is None:
            raise Refused(Code.NOT_FOUND, f"no complete version of {_shown(request)} is kept on this device")
        extents = await self._store.read(lambda tables: tables.extents(version.id))
        try:
            await self._copy(version, extents, request.to)
        except OSError as error:
            raise file_error(error, f"{request.to} cannot be written") from None
        return {"size": version.size, "mtime": version.mtime_ns / 1e9}

    async def _copy(self, version: Version, extents: Extents, to: str) -> None:
        """Write a version to the file ``to``. That happens in threads, because ``to`` may be in this very mount."""
        async with await trio.open_file(to, "xb", opener=partial(os.open, mode=0o600)) as file:
            try:
                for start in _parts_with_data(clip(extents, 0, version.size)):
                    views = await self._store.views(extents, start, min(PART_BYTES, version.size - start))
                    if views is None:
                        raise ChunkFault(Code.DAMAGED, "the kept version is damaged, or was just replaced")
                    await file.seek(start)
                    await file.write(b"".join(views))
                await file.truncate(version.size)
            except OSError, CloudVergeError:
                await trio.to_thread.run_sync(os.unlink, to)
                raise

    # --- the cache and the limits ------------------------------------------------------------------------

    async def _evict(self, request: PathRequest) -> Answer:
        pin, row = await self._find(request)
        if why := self._why_pinned(request, pin):
            raise Refused(Code.BUSY, why)
        extents = [extent async for extent in self._cached_below(row)]
        # Spare the bytes that are uploaded but not committed: after a revocation, the cache would have their only copy.
        unsent = self._vfs.ledger.writes.unsent_extents()
        return {"freed_bytes": await self._content.evict(tuple(extents), unsent)}

    async def _cached_below(self, top: Inode) -> AsyncIterator[Extent]:
        """The extents with cached bytes. Only files whose rows are on this device can have been read."""
        todo = [int(top.ino)]
        while todo:
            await self._vfs.gate.passed()
            ino, after = todo.pop(), 0
            while page := self._vfs.ledger.rows.page(ino, after, walking.PAGE):
                todo += [child for _, _, child, *_ in page]
                after = page[-1][0]
            with contextlib.suppress(NotLoaded, Refused):
                for extent in self._vfs.walker.stored_state(ino)[1]:
                    yield extent
            await trio.lowlevel.checkpoint()

    def _stored_limits(self) -> dict[str, int]:
        try:
            stored = jsontext.decode((self._folder / LIMITS).read_bytes(), dict[str, int])
        except OSError, msgspec.DecodeError:
            return {}
        return {name: size for name, size in stored.items() if name in LEAST and size >= LEAST[name]}

    async def _limit(self, request: LimitRequest) -> Answer:
        if changed := {name: int(size) for name, size in request.limits.items() if name in LEAST}:
            try:
                write_atomically(self._folder / LIMITS, jsontext.encode(self._stored_limits() | changed))
            except OSError as error:
                raise disk_fault(error, f"{self._folder / LIMITS} cannot be written") from None
            self._limits |= changed
            self._apply_limits()
        return dict(self.status()["limits"])

    def _apply_limits(self) -> None:
        self._content.set_limits(Limits(**self._limits))


def _parts_with_data(extents: Extents) -> list[int]:
    """The offsets of the parts of a file that are not only holes."""
    spans = (range(each.offset - each.offset % PART_BYTES, each.end, PART_BYTES) for each in extents)
    return sorted({start for span in spans for start in span})
