"""What a mount does when its right to the space has been taken away: it removes everything that it was given.

The user's own unsent work must survive that. The steps are:

1. Starts without the servers are barred, and requests of the kernel fail (``REVOKED``).
2. The kernel forgets what it has cached, and background work ends.
3. Unless only the sign-in has ended, unsent changes are saved for their author (``salvage``), and never sent.
4. If the servers were restored since the last session, pinned and wholly cached files are saved (``lastcopies``).
5. All that the cache folder has of the space is removed. But if there are unsent changes that step 3 has not saved, the
   journal, the spill and the local database stay for the next mount. If step 4 has failed, the pinned and cached files
   stay, and so does the local database.

The mountpoint stays and answers EACCES, so that nobody writes into the bare folder below it. All this relies on an
honest mount: what a user has read cannot be taken back.

Example: Ann removes Bob from the team space while his desktop has unsent changes of report.odt. His programs get
EACCES, his changes are in the recovery folder, and his cache has nothing of the space any more.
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
from cloudverge_host import strictpath
from cloudverge_protocol.errors import CloudVergeError, Code, Denied

_log = structlog.get_logger()

DATABASE: Final = tuple(f"replica.sqlite3{suffix}" for suffix in ("", "-wal", "-shm", "-before", "-copying"))
GIVEN: Final = (*DATABASE, "journal", "spill", "blocks")
UNWIND_S: Final = 5.0  # how long to wait for cancelled background work to end

Drop = Callable[[list[int], list[tuple[int, bytes]]], None]


async def _never() -> bool:
    return False


class Eviction:
    """Carries out these steps. Start ``run`` beside the mount, and call ``lost`` when the right is gone.

    ``reason`` is the message for the user. ``was_restored`` tells whether the servers were restored from a backup since
    the last session, or None if they do not answer. With None, only pinned files are saved, so that a sign-out without
    a network still removes the cache.
    """

    def __init__(
        self, blocks: Path | None = None, was_restored: Callable[[], Awaitable[bool | None]] = _never
    ) -> None:
        self._was_restored = was_restored
        self.reason = ""
        self.headline = "your right to this space has ended"
        self.is_signed_out = False  # only the sign-in has ended; the user still has the right to the space
        self._blocks = blocks  # the folder of the disk cache, if that is not in the cache folder
        self.life = trio.CancelScope()  # surrounds the background work that needs the right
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
        """Wait until the right is lost, and then do all steps.

        ``bar`` makes all requests of the kernel fail, and returns inodes that the kernel must forget, beside the open
        ones. ``drop`` makes the kernel forget inodes and names.
        """
        await self._noted.wait()
        error = self._error
        assert error is not None
        self.reason = reason = f"{self.headline}: {error.message}"
        lastsession.bar(cache)
        listed = bar()
        inodes, names = vfs.cached_by_kernel()
        # Do this first, because the kernel answers from its caches until then.
        drop([*inodes, *listed], names)
        for scope in (self.life, *self._waiting):
            scope.cancel()
        with trio.move_on_after(UNWIND_S):
            await self.life_ended.wait()  # the background work uses files that are closed below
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
        content.shelf.purge(content.shelf.saves())  # deleted files are no unsent work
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
        """Remove the cached and pinned bytes of a folder that cannot be opened, unless they may be last copies.

        Call it instead of ``run``.
        """
        await self._forget_contents(
            cache, may_go=not await self._has_last_copies(cache, await self._was_restored())
        )

    async def _has_last_copies(self, cache: Path, was_restored: bool | None) -> bool:
        return (
            await trio.to_thread.run_sync(strictpath.exists, cache / KEPT)
            if was_restored is None
            else was_restored
        )

    async def _forget_contents(self, cache: Path, *, may_go: bool) -> None:
        """Remove cached and pinned bytes if they ``may_go``.

        After a sign-out, the list of pins stays for the next sign-in.
        """
        lastsession.bar(cache)
        if may_go:
            pins = [cache / KEPT, *([] if self.is_signed_out else [cache / PINS])]
            await trio.to_thread.run_sync(_remove, [self._blocks or cache / "blocks", *pins])


async def _save_last_copies(
    cache: Path, vfs: Vfs, content: Content, suffix: str, *, cached_too: bool
) -> tuple[Path | None, bool]:
    """Save the pinned files, and with ``cached_too`` the wholly cached ones.

    Returns their folder, or None if none was written, and whether the originals may be removed.
    """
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
        if strictpath.is_dir(path):
            shutil.rmtree(path, ignore_errors=True)
        else:
            with suppress(OSError):
                path.unlink()
