"""Gives database marks to devices, and refuses a device that has seen a later state of the database.

After a rollback, the database gives the lost seqs to other changes. Such a device would take these changes for those
that it knows, and show stale or mixed files. So it stays offline, and keeps its files, until the operator restores the
later state or begins a new database history. The database marks are signed, because a witness pauses everybody's
backups: a user must not be able to invent one.

A device's database mark also names the latest database histories that had ended. If the database is in one of these
again, it was rolled back to the time before a restore, and the device is refused, too.
"""

import hmac
from typing import Final

from cachetools import LRUCache

from cloudverge_metaserver.database.continuity import Continuity
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.witnesses import ADVICE, Witness, note_witness
from cloudverge_protocol.errors import Code, Unavailable
from cloudverge_protocol.ids import SpaceId
from cloudverge_wire.marks import Mark

SPACES_MAX: Final = 10_000
ENDED_MAX: Final = 12  # ended database histories that are named; a device stores at most 256 bytes
HISTORY_DIGITS: Final = 10
AHEAD: Final = (
    "this device has seen changes that the servers lack: they were rolled back to an older state, or are a copy. "
    f"The device keeps its pinned and cached files, and waits for the administrator. {ADVICE}"
)


class DeviceMarks:
    """Signs and checks the database marks of devices.

    ``secret`` must be the same for all metaservers, and must not change by a rollback or a restore.
    """

    def __init__(self, database: Database, continuity: Continuity, secret: str) -> None:
        self._database, self._continuity = database, continuity
        self._key = hmac.digest(secret.encode(), b"cloudverge marks of devices", "sha256")
        self._given: LRUCache[SpaceId, tuple[int, str]] = LRUCache(SPACES_MAX)

    def _signed(self, text: str) -> str:
        return f"{text}:{hmac.digest(self._key, text.encode(), 'sha256').hex()[:32]}"

    async def covering(self, space: SpaceId, seq: int) -> str:
        """A signed database mark from after the commit of this seq; "" while the database is in doubt."""
        if self._continuity.confirmed_mark is None:
            return ""
        covered, signed = self._given.get(space, (-1, ""))
        if covered < seq:
            ended = (each[:HISTORY_DIGITS] for each in self._continuity.ended[-ENDED_MAX:])
            signed = self._signed(":".join((str(await self._continuity.mark_now()), *ended)))
            self._given[space] = seq, signed
        return signed

    async def check(self, shown: str) -> None:
        """Raise Unavailable(OLDER_STATE) if the database lacks the database mark that a device shows when it connects.

        This requires a valid signature, but no sign-in, because a rollback also loses the sign-ins of the lost time.
        """
        text = shown.rpartition(":")[0]
        first, *ended = text.split(":")
        mark = Mark.parse(first)
        if mark is None or not shown.isascii() or not hmac.compare_digest(self._signed(text), shown):
            return
        if self._continuity.mark.history[:HISTORY_DIGITS] in ended or await self._continuity.lacks(mark):
            async with self._database.connection() as connection:
                await note_witness(connection, Witness.DEVICE)
            raise Unavailable(Code.OLDER_STATE, AHEAD)
