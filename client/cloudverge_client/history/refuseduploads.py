"""Lets requests about the past work on a device whose uploads the servers refuse, for a full disk or a quota (I33).

A restore or an undo uploads nothing, so it goes ahead of the refused bytes. It leaves alone each file that has such
bytes, because the history could not keep what it would replace (I11).
"""

from collections.abc import Collection
from typing import Final

from cloudverge_client.filedata.interface import FileData
from cloudverge_client.journal.accept import Ledger
from cloudverge_client.operations.barriers import Barriers
from cloudverge_protocol.errors import Code, NoRoom, Refused
from cloudverge_protocol.ids import InodeId

UNSENT: Final = (
    "it has changes that the servers have no space for: free some space, or delete this file first"
)


async def sync_except_refused(
    barriers: Barriers, ledger: Ledger, content: FileData, but: Collection[int] = ()
) -> NoRoom | None:
    """Like ``Barriers.sync``, but if uploads are refused, commit all that does not wait for them, and return why.

    Raises NoRoom if even these commits are refused.
    """
    try:
        _check_space(content)
        await barriers.sync(but)
    except NoRoom as refusal:
        await barriers.sync(set(ledger.pendings))
        return refusal
    return None


async def store_replaced(content: FileData, ino: int) -> None:
    """Upload the last save of a file that is about to be replaced or removed. Raises Refused if there is no space."""
    if not content.is_dirty(InodeId(ino)):
        return
    try:
        _check_space(content)
        await content.upload(InodeId(ino))
    except NoRoom:
        raise Refused(Code.STALE, UNSENT) from None  # unlike NoRoom, this fails only one step of an undo


def _check_space(content: FileData) -> None:
    """Raise NoRoom at once if uploads keep being refused, because the next attempt can be many seconds away."""
    if content.are_servers_full:
        raise NoRoom(Code.NO_SPACE, "the servers have no space for the uploads of this device")
