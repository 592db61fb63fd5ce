"""Keeps the ``LastSession`` of an open space current, and resumes a session from it."""

import contextlib
import time
from pathlib import Path

from msgspec.structs import replace

from cloudverge_client.account.authserver import Ticket
from cloudverge_client.servers.session import Session
from cloudverge_client.space import lastsession
from cloudverge_client.space.lastsession import LastSession
from cloudverge_client.space.unsent import has_unsent
from cloudverge_host import strictpath
from cloudverge_protocol.errors import Unavailable, file_error
from cloudverge_protocol.messages import SessionReply


class OfflineNotes:
    """Reads and writes ``offline.json``.

    ``names`` identify what the user has mounted (``lastsession.name_of``). If it is empty, nothing is stored, and no
    offline start is possible.
    """

    def __init__(self, folder: Path, names: tuple[str, ...]) -> None:
        self._folder, self._names = folder, names
        self.last = lastsession.load(folder) if names else None

    def opened(self, reply: SessionReply, session: Session, ticket: Ticket, account: str) -> None:
        """Store a session that was just opened. Call this before its new incarnation is used.

        Raises if the file can be neither replaced nor deleted. It would still name the previous spare incarnation,
        which a later offline start must not use again.
        """
        if not self._names:
            return
        last, names = self.last, lastsession.with_names(self.last, self._names)
        new = LastSession(
            names, session.cluster, session.history, account, ticket.spent(), reply, time.time()
        )
        if last is not None:
            new = replace(new, free_bytes=last.free_bytes)
            if reply.read_only and ticket.role != "reader" and last.spare_in(session.history, reply.session):
                # A read-only mount does not close the spare, so keep it.
                new = replace(new, reply=last.reply, is_spare_used=last.is_spare_used)
        self._supersede(new)

    def _supersede(self, new: LastSession) -> None:
        try:
            lastsession.supersede(self._folder, new)
        except OSError as error:
            raise file_error(error, f"cannot write to {self._folder}") from None
        self.last = new

    def note_use(self, session: Session) -> None:
        """Store the used and the free space, so that df and file managers are about right after an offline start."""
        stored = lastsession.load(self._folder) if self.last is not None and session.is_open else None
        if stored is None:
            return
        reply = replace(
            stored.reply,
            quota_bytes=session.quota_bytes,
            quota_inodes=session.quota_inodes,
            used_bytes=session.used_bytes,
            used_inodes=session.used_inodes,
        )
        if (new := replace(stored, reply=reply, free_bytes=session.free_bytes)) != stored:
            with contextlib.suppress(OSError):
                lastsession.store(self._folder, new)
                self.last = new

    def reply_to_resume(self, *, reads: bool) -> SessionReply | None:
        """The stored reply for an offline start, or None if this folder needs the servers.

        ``reads`` means read-only.
        """
        last = self.last
        if (
            last is None
            or not last.allows_start(time.time())
            or not strictpath.exists(self._folder / "replica.sqlite3")
        ):
            return None
        if last.reply.spare is not None and not reads:
            return last.reply
        # Even a read-only start can turn unsent changes into entries, and needs a spare for that.
        if has_unsent(self._folder):
            return last.reply if last.reply.spare is not None else None
        return replace(last.reply, read_only=True, spare=None) if reads else last.reply

    def resume(self, session: Session, reply: SessionReply, why: Unavailable) -> range:
        """Start the session offline, with the result of ``reply_to_resume``.

        Returns the ids that the spare incarnation may give to new inodes and names.
        """
        last, spare = self.last, reply.spare
        assert last is not None
        if spare is not None and not last.is_spare_used:
            # If the disk is full, this may only delete the file, and the mount still starts. The next mount then needs
            # the servers, and detects copies of the folder by the file ``incarnation`` alone.
            self._supersede(replace(last, is_spare_used=True))
        session.resume(reply, last.cluster, last.history, last.free_bytes, why)
        return range(0) if spare is None else range(spare.first_id, spare.first_id + spare.ids)
