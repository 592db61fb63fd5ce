"""What the metaserver lets this mount do with the trash: put files there, list them, and delete them for good."""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import Final, Protocol

import trio
from msgspec.structs import replace

from cloudverge_client.history.purging import PurgeSource, PurgeSteps
from cloudverge_client.history.trashpages import TrashPages
from cloudverge_client.history.trashpurging import entries_named
from cloudverge_client.metadata.virtualfolders import FRESH_S
from cloudverge_client.servers.sessioninfo import Rights
from cloudverge_client.waiting import RetryPolicy
from cloudverge_host import strictpath
from cloudverge_host.caps import cap
from cloudverge_protocol.errors import CloudVergeError, Code, Denied, ProtocolFault, Refused
from cloudverge_protocol.ids import InodeId
from cloudverge_protocol.messages import (
    Deleted,
    Purge,
    PurgePreview,
    PurgeStep,
    Retention,
    RetentionReply,
    Trash,
    TrashReply,
)
from cloudverge_protocol.messages.past import START, Cursor
from cloudverge_protocol.retention import retention_of

# This empty file in the cache folder tells a start without servers that the space keeps no trash.
NOTE: Final = "keeps-no-trash"
LISTED_MAX: Final = cap(30_000, tiny=2_100)  # the most entries to list; the listing says if there are more
# The cached past is dropped this long after a purge, because a file manager purges file by file.
FORGET_AFTER_S: Final = 1.0


class TrashSource(PurgeSource, Protocol):
    """The part of the metaserver's client that is needed here."""

    async def trash(self, request: Trash) -> TrashReply: ...
    async def purge_preview(self, request: Purge) -> PurgePreview: ...
    async def retention(self, request: Retention) -> RetentionReply: ...


class TrashPolicy:
    """Asks the metaserver whether the space keeps a trash, lists the trash, and purges its entries.

    While the servers are away, their last answer counts. Without any answer, the space is assumed to keep a trash.
    ``forget_past`` makes this mount drop the earlier states that it has read.

    ``steps`` counts the answered requests of purges. ``Vfs.progress`` includes this counter, so that the system call
    that waits for a long purge does not time out while the purge advances (I30).
    """

    def __init__(
        self,
        rights: Rights,
        meta: TrashSource,
        folder: Path,
        forget_past: Callable[[], Awaitable[None]],
        on_purged: Callable[[Deleted], None] = lambda _: None,
    ) -> None:
        self._on_purged = on_purged
        self._forget_past, self._purged, self.steps = forget_past, trio.Event(), 0
        self._rights, self._meta, self._note = rights, meta, folder / NOTE
        self._has_trash = not strictpath.exists(self._note)
        self._fresh_until = float("-inf")
        self.mounted = trio.Event()

    async def run(self) -> None:
        """Forget the cached past after each purge; runs until cancelled.

        First, a mount asks whether the space keeps a trash, because it may be offline at its first move to the trash.
        """
        await self.mounted.wait()
        with suppress(CloudVergeError):
            await self._learn()
        while True:
            await self._purged.wait()
            await RetryPolicy(FORGET_AFTER_S).pause()
            self._purged = trio.Event()
            try:
                await self._forget_past()
            except CloudVergeError:  # the local disk is full
                self._purged.set()

    async def check(self) -> None:
        """Raise Refused if the space keeps no trash. A move to the trash would then erase the file without warning."""
        # The API and the web server need no check, because their user has asked to delete the file.
        if not self.mounted.is_set():
            return
        # Reuse the answer for a while: file managers move files one by one.
        if trio.current_time() >= self._fresh_until:
            await self._learn()
            if not self._has_trash:
                raise Refused(Code.NOT_SUPPORTED, "this space keeps no trash: see cv retention")
            self._fresh_until = trio.current_time() + FRESH_S

    async def listed(self) -> TrashReply | None:
        """The entries of the trash, or None while the servers are away.

        A mount that uses a machine token (a grant to a machine instead of a user) can move files to the trash, but the
        metaserver refuses to list the trash for it, with NOT_FOUND. Such a mount gets an empty list.
        """
        if self._rights.contact.is_away:
            return None
        pages, deleted, folders = (
            TrashPages(self._meta, Trash(self._rights.space)),
            list[Deleted](),
            dict[InodeId, bytes](),
        )
        try:
            async for _ in pages:
                deleted += pages.reply.deleted
                folders.update(pages.reply.folders)
                if len(deleted) >= LISTED_MAX:
                    break
        except Refused as error:
            if error.code != Code.NOT_FOUND or self._rights.read_only:
                raise
            return TrashReply()
        return TrashReply(tuple(deleted), tuple(folders.items()), next=pages.reply.next)

    async def purge_if_own(self, entry: Deleted) -> None:
        """Purge an entry of the trash, if the user owns the space, and this device has deleted all that is in it."""
        if self._rights.read_only:
            raise Denied(Code.READ_ONLY, "this space is read-only for you")
        request = entries_named(Purge(self._rights.space, self._rights.session, (), full=False), [entry])
        if self._rights.confined or not await self._is_own(request):
            return
        try:
            await PurgeSteps(self._meta, self._count_step).send(replace(request, only_own=True))
            self._on_purged(entry)
        except Refused as error:
            if error.code != Code.STALE:  # another device has restored it since the check
                raise
        finally:
            self._purged.set()

    async def _is_own(self, request: Purge) -> bool:
        """Whether this device has deleted all that the request would purge.

        All parts of a folder are checked before the first one is purged, so that a failed check leaves it whole.
        """
        after: Cursor | None = START
        while after is not None:
            try:
                preview = await self._meta.purge_preview(replace(request, after=after))
            except ProtocolFault as error:
                if error.code != Code.BAD_REQUEST:
                    raise
                return False  # the folder is too large
            except Denied as error:
                if error.code != Code.FORBIDDEN:
                    raise
                return False  # the user is no owner
            if not preview.is_own:
                return False
            after, self.steps = preview.last, self.steps + 1
        return True

    def _count_step(self, _: PurgeStep) -> None:
        self.steps += 1

    async def _learn(self) -> None:
        if self._rights.contact.is_away or self._rights.read_only:
            return
        try:
            reply = await self._meta.retention(Retention(self._rights.space, dry_run=True))
        except CloudVergeError:
            if self._rights.contact.is_away:
                return
            raise
        self._has_trash = retention_of(reply.policy).trash_s > 0
        with suppress(OSError):  # deleting must work on a full disk
            self._note.unlink() if self._has_trash else self._note.touch()
