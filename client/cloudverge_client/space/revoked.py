"""What a mount does when its right to the space has been taken away: it lets go of everything it was given.

In this order: starts without the servers are barred, requests of the kernel fail (``REVOKED``), the kernel forgets what
it had cached, background work ends, what was not shipped is kept for its author (``salvage``), and all that the cache
folder holds of the space is removed. The mountpoint stays, answering EACCES, so that nobody writes into the bare folder
below it.

If only the sign-in has ended, or ``salvage`` fails, the journal and the spill stay for the next mount. If the servers
were restored since the last session, pinned and wholly cached files are saved, too (``lastcopies``).

What had been read before cannot be unread; this is for an honest mount. Must never ship or apply anything.
"""

import shutil
import sqlite3
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

import structlog
import trio

from cloudverge_client.filedata.content import Content
from cloudverge_client.pins.pinlist import PINS
from cloudverge_client.pins.store import KEPT
from cloudverge_client.space import lastcopies, lastsession
from cloudverge_client.space.restoreguard import held_by_mount
from cloudverge_client.space.salvage import BEFORE_RESTORE, LAST_COPIES, try_salvage
from cloudverge_client.space.vfs import Vfs
from cloudverge_protocol.errors import CloudVergeError, Code, Denied

_log = structlog.get_logger()

DATABASE: Final = tuple(f"replica.sqlite3{suffix}" for suffix in ("", "-wal", "-shm", "-before", "-copying"))
GIVEN: Final = (*DATABASE, "journal", "spill", "blocks")
UNWIND_S: Final = 5.0  # for background work that was cancelled

Drop = Callable[[list[int], list[tuple[int, bytes]]], None]


async def _never() -> bool:
    return False


class Eviction:
    """``lost`` when the right is gone; ``run`` beside the mount does the rest; ``reason`` tells people.

    ``was_restored``: whether the servers were restored from a backup since the last session; None if they do not
    say. Then only pinned files are saved, so that a sign-out without a network still removes the cache.
    """

    def __init__(
        self, blocks: Path | None = None, was_restored: Callable[[], Awaitable[bool | None]] = _never
    ) -> None:
        self._was_restored = was_restored
        self.reason = ""
        self.headline = "your right to this space has ended"
        self.is_signed_out = False  # the user has the right, and can sign in again
        self._blocks = blocks  # of the disk cache, if that is not in the cache folder
        self.life = trio.CancelScope()  # of the background work that needs the right
        self.life_ended = trio.Event()
        self._error: CloudVergeError | None = None
        self._noted = trio.Event()
        self._waiting: set[trio.CancelScope] = set()

    def lost(self, error: CloudVergeError) -> None:
        """The right to the space has been taken away, as auth says."""
        self._error = error
        self._noted.set()

    @property
    def is_lost(self) -> bool:
        """Whether ``lost`` was called."""
        return self._error is not None

    async def unless_lost(self, action: Callable[[], Awaitable[None]]) -> None:
        """Do ``action``, which may wait for background work; raises Denied if the right is gone, or goes meanwhile."""
        if not self.reason:
            with trio.CancelScope() as scope:
                self._waiting.add(scope)
                try:
                    return await action()
                finally:
                    self._waiting.discard(scope)
        raise Denied(Code.FORBIDDEN, self.reason)

    async def run(
        self, cache: Path, bar: Callable[[], Iterable[int]], vfs: Vfs, content: Content, drop: Drop
    ) -> None:
        """Wait for the loss, then let go; ``bar`` refuses all requests, ``drop`` tells the kernel.

        ``bar`` gives inodes that the kernel must forget, beside those that the file system knows to be open.
        """
        await self._noted.wait()
        error = self._error
        assert error is not None
        self.reason = reason = f"{self.headline}: {error.message}"
        lastsession.bar(cache)
        listed = bar()
        inodes, names = vfs.cached_by_kernel()
        drop([*inodes, *listed], names)  # first: until then the kernel answers by itself
        for scope in (self.life, *self._waiting):
            scope.cancel()
        with trio.move_on_after(UNWIND_S):
            await self.life_ended.wait()  # it has files open that are closed below
        folder, is_saved = None, False
        if not self.is_signed_out:
            folder, is_saved = try_salvage(vfs.ledger, content, cache / "recovery", error)
        stays = not is_saved and await _keep_unsent(vfs, content)
        pinned, may_go = None, True
        if await self._has_last_copies(cache, was_restored := await self._was_restored()):
            suffix = LAST_COPIES if self.is_signed_out and was_restored else BEFORE_RESTORE
            pinned, may_go = await _save_last_copies(
                cache, vfs, content, suffix, cached_too=bool(was_restored)
            )
        await content.aclose()
        vfs.abandon()
        given = [] if stays else [cache / name for name in GIVEN if may_go or name in ("journal", "spill")]
        await trio.to_thread.run_sync(_remove, given)
        await self._forget_contents(cache, may_go=may_go)
        _log.critical("the right to the space is lost", reason=error.message, kept=str(folder or ""))
        if stays:
            self.reason = f"{reason}; unsent changes are kept in {cache} for the next mount"
        elif folder:
            self.reason = f"{reason}; what was not stored is kept in {folder}"
        if not may_go:
            self.reason += f"; the servers were restored, and pinned files could not be saved: keep {cache}"
        elif pinned:
            self.reason += f"; the servers were restored from a backup, so pinned files are saved in {pinned}"

    async def forget_contents(self, cache: Path) -> None:
        """Instead of ``run``, for a folder that cannot be opened."""
        await self._forget_contents(
            cache, may_go=not await self._has_last_copies(cache, await self._was_restored())
        )

    async def _has_last_copies(self, cache: Path, was_restored: bool | None) -> bool:
        return await trio.Path(cache / KEPT).exists() if was_restored is None else was_restored

    async def _forget_contents(self, cache: Path, *, may_go: bool) -> None:
        """Remove cached and pinned bytes. The pins themselves wait for a user who can sign in again."""
        lastsession.bar(cache)
        if may_go:
            pins = [cache / KEPT, *([] if self.is_signed_out else [cache / PINS])]
            await trio.to_thread.run_sync(_remove, [self._blocks or cache / "blocks", *pins])


async def _save_last_copies(
    cache: Path, vfs: Vfs, content: Content, suffix: str, *, cached_too: bool
) -> tuple[Path | None, bool]:
    """Returns the new folder, if the device has any whole files, and whether they are saved."""
    try:
        async with held_by_mount(vfs, content, cache) as held:
            if not (files := [each for each in await held.listed() if cached_too or each.pin]):
                return None, True
            await lastcopies.write_copies(held, files, cache / "recovery")
        return await lastcopies.publish(cache / "recovery", suffix), True
    except (CloudVergeError, OSError, sqlite3.Error) as error:
        _log.error("pinned and cached files could not be saved", folder=str(cache), error=str(error))
        return None, False


async def _keep_unsent(vfs: Vfs, content: Content) -> bool:
    """Make all unsent changes durable, also those of open files. Returns whether there are any."""
    for ino in content.dirty_inodes():
        content.save_locally(ino)
    with suppress(CloudVergeError):
        await vfs.disk.sync()
    return bool(any(vfs.ledger.unsent()) or vfs.spilled())


def _remove(paths: Iterable[Path]) -> None:
    for path in paths:
        if path.is_dir():
            shutil.rmtree(path, ignore_errors=True)
        else:
            with suppress(OSError):
                path.unlink()
