"""What the metaserver lets this mount do with the trash: put files there, list them, and delete them for good."""

from contextlib import suppress
from pathlib import Path
from typing import Final, Protocol

import trio

from cloudverge_client.metadata.virtualfolders import FRESH_S
from cloudverge_client.servers.sessioninfo import Rights
from cloudverge_protocol.errors import CloudVergeError, Code, Denied, Refused
from cloudverge_protocol.messages import Deleted, Purge, Retention, RetentionReply, Trash, TrashReply
from cloudverge_protocol.moments import present
from cloudverge_protocol.retention import retention_of

NOTE: Final = "keeps-no-trash"  # an empty file in the cache folder, for a start without servers


class TrashSource(Protocol):
    """The part of the metaserver's client that is needed here."""

    async def trash(self, request: Trash) -> TrashReply: ...
    async def purge(self, request: Purge) -> object: ...
    async def retention(self, request: Retention) -> RetentionReply: ...


class TrashPolicy:
    """While the servers are away, their last answer counts. Without any answer, the space is taken to keep a trash."""

    def __init__(self, rights: Rights, meta: TrashSource, folder: Path) -> None:
        self._rights, self._meta, self._note = rights, meta, folder / NOTE
        self._has_trash = not self._note.exists()
        self._fresh_until = float("-inf")
        self.mounted = trio.Event()

    async def run(self) -> None:
        """Ask once in a mount, because its first move to the trash may be offline."""
        await self.mounted.wait()
        with suppress(CloudVergeError):
            await self._learn()

    async def check(self) -> None:
        """Raise Refused if the space keeps no trash. A move there would erase a file without a question."""
        if not self.mounted.is_set():  # the API and the web server have been asked to delete the file
            return
        if trio.current_time() >= self._fresh_until:  # file managers move a selection file by file
            await self._learn()
            if not self._has_trash:
                raise Refused(Code.NOT_SUPPORTED, "this space keeps no trash: see cv retention")
            self._fresh_until = trio.current_time() + FRESH_S

    async def listed(self) -> TrashReply | None:
        """The items; None while the servers are away. The trash of a machine token takes files, and looks empty."""
        try:
            return None if self._rights.contact.is_away else await self._meta.trash(Trash(self._rights.space))
        except Refused as error:
            if error.code != Code.NOT_FOUND or self._rights.read_only:
                raise
            return TrashReply((), True)

    async def purge(self, entry: Deleted) -> None:
        """Delete an item for good."""
        if self._rights.read_only:
            raise Denied(Code.READ_ONLY, "this space is read-only for you")
        if self._rights.confined:  # the metaserver would say NOT_FOUND, which programs take for success
            raise Denied(Code.FORBIDDEN, "only an owner of the space can remove files from its past")
        inodes, items = (present(entry.inode.ino),), (entry.item,)
        await self._meta.purge(
            Purge(self._rights.space, self._rights.session, inodes, snapshots=False, items=items)
        )

    async def _learn(self) -> None:
        if self._rights.contact.is_away or self._rights.read_only:
            return
        try:
            reply = await self._meta.retention(Retention(self._rights.space, dry_run=True))
        except CloudVergeError as error:
            if error.code == Code.NOT_FOUND or self._rights.contact.is_away:  # released servers tell no guest
                return
            raise
        self._has_trash = retention_of(reply.policy).trash_s > 0
        with suppress(OSError):  # deleting must work on a full disk
            self._note.unlink() if self._has_trash else self._note.touch()
