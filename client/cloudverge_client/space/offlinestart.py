"""Brings the rows up to date at a start without the servers.

A normal start forgets rows and loads them again from the servers (``Rebase``), which is impossible here. The local
database has all operations up to a *position* in the journal, so only the later ones are applied, in the order in which
they were accepted.

That can fail: an operation needs a row that was loaded just before the crash, or the crash came while rows were being
rebuilt. Such rows are *hidden* until the servers answer. They are unknown, so programs get EIO, and never an older
state or ENOENT. A folder keeps its own row and its other names, so that the paths through it still work.
"""

import contextlib
import json
from collections.abc import Collection, Iterator

from msgspec.structs import replace

from cloudverge_client.filedata.interface import FileData
from cloudverge_client.journal.accept import Ledger, made
from cloudverge_client.journal.outbox import entry_of, item_of
from cloudverge_client.journal.records import ASIDE, ENTRY, HELD, WRITE, HeldRecord
from cloudverge_client.journal.refused import Aside
from cloudverge_client.journal.replay import Replay, torn_save
from cloudverge_client.metadata.database import LISTED, Replica
from cloudverge_client.metadata.databasewriter import ALL_OWN, UNBUILT, ReplicaWriter
from cloudverge_client.metadata.workingset import NotLoaded
from cloudverge_protocol.codec import decode
from cloudverge_protocol.errors import ChunkFault, Code, Refused, Unavailable
from cloudverge_protocol.ids import InodeId
from cloudverge_protocol.operations import Operation
from cloudverge_protocol.rules import apply
from cloudverge_protocol.touched import Touched, inodes_met, nothing_touched


def stored_form(unbuilt: Touched | None, hidden: Touched | None) -> str:
    """The text that the local database stores for ``Ledger.unbuilt``, the rows that lack uncommitted changes.

    It lists inodes only if they are the hidden ones. Otherwise any row that this mount has changed may be wrong
    (ALL_OWN).
    """
    if unbuilt is None:
        return "[]"
    return json.dumps(sorted(unbuilt.inodes)) if unbuilt is hidden else ALL_OWN


def hidden_in(replica: Replica) -> list[int]:
    """The inodes that an earlier start has hidden."""
    stored = replica.state(UNBUILT)
    return [] if stored in (None, ALL_OWN) else list(json.loads(stored))


def _accepted(ledger: Ledger, position: int) -> Iterator[tuple[Operation, int]]:
    """The operations from ``position`` on, each with its number if it was held, or else 0."""
    for found in ledger.journal.scan(position):
        if found.kind == HELD:
            record = decode(HeldRecord, found.payload)
            yield record.op, record.hold
        elif found.kind in (ENTRY, WRITE) and (item := item_of(found)) is not None:
            yield entry_of(item).op, 0


def skip_used_ids(ledger: Ledger, spare_ids: range) -> None:
    """Skip the ids of inodes and names that earlier offline starts have used from ``spare_ids``.

    Ids in records that the journal has lost may be used again, because nobody else has seen them.
    """
    named = (getattr(op, key, 0) for op, _ in _accepted(ledger, 0) for key in ("ino", "dentry", "other"))
    highest = max((each for each in named if each in spare_ids), default=None)
    with contextlib.suppress(Unavailable):
        while highest is not None and ledger.rights.take_id() < highest:
            pass


async def continue_rows(
    ledger: Ledger, content: FileData, writer: ReplicaWriter, aside: Aside, replay: Replay, position: int
) -> Touched | None:
    """Apply the operations after ``position``, but set aside those whose bytes are lost. Returns the hidden rows."""
    replica = ledger.rows.replica
    damaged = {ino: ChunkFault(Code.DAMAGED, why) for ino, why in content.finish_restore().items()}
    lost = {ino: (torn_save(ino), since) for ino, since in replay.torn.items()}
    lost |= {ino: (error, 0) for ino, error in damaged.items()}
    waiting = [held for ino, (_, since) in lost.items() for held in ledger.holding.waiting_since(ino, since)]
    doomed = aside.with_dependents(waiting)
    is_rebuilding = replica.state(UNBUILT) == ALL_OWN
    if is_rebuilding or any(found.kind == ASIDE for found in ledger.journal.scan(position)):
        wrong = _all_own(ledger, replay, position)
    else:
        wrong = _apply_later(ledger, position, {held.hold: held.op for held in doomed})
    for ino, (error, _) in lost.items():
        await aside.held_unapplied([held for held in doomed if ledger.holding.holds(held)], error)
        if not _has_ended(ledger, ino):
            aside.lost(ino, error)
    for ino in damaged:
        ledger.writes.forget_content(ino)
    wrong.inodes.update(ino for ino in ledger.pendings if not _has_extents(ledger, ino))
    earlier = hidden_in(replica)
    if wrong.inodes:
        await _hide(ledger, writer, wrong)
    wrong.inodes.update(earlier)
    ledger.unbuilt = wrong if wrong.inodes else None
    return ledger.unbuilt


def _all_own(ledger: Ledger, replay: Replay, position: int) -> Touched:
    """All rows that this mount may have changed."""
    own = nothing_touched()
    own.include(*replay.doubtful)
    own.inodes.update(ledger.pendings)
    for item in ledger.outbox:
        own.add(entry_of(item).op)
    for held in ledger.holding.held.values():
        own.add(held.op)
    for op, _ in _accepted(ledger, position):
        own.add(op)
    return own


def _apply_later(ledger: Ledger, position: int, doomed: dict[int, Operation]) -> Touched:
    """Apply the operations after ``position``. Returns the rows that are still wrong.

    The ``doomed`` operations are skipped, because the bytes for which they wait are lost.
    """
    wrong = nothing_touched()
    for op, hold in _accepted(ledger, position):
        if doomed.pop(hold, None) is None and not _apply(ledger, op, wrong.inodes):
            wrong.add(op)
    for op in doomed.values():  # these are before ``position``, so the database has applied them already
        wrong.add(op)
    return wrong


def _apply(ledger: Ledger, op: Operation, wrong: Collection[int]) -> bool:
    met = inodes_met(op)
    if any(ino in wrong for ino in met):
        return False
    ledger.local.begin(made(op))
    try:
        apply(op, ledger.local)
    except NotLoaded, Refused:
        ledger.local.begin()
        return not met
    ledger.local.commit()
    return True


async def _hide(ledger: Ledger, writer: ReplicaWriter, wrong: Touched) -> None:
    files = set(wrong.inodes)
    for ino in wrong.inodes:
        node = ledger.rows.node(ino)
        if node is not None and node.row is not None and node.row.is_dir:
            files.remove(ino)
            node.known &= ~LISTED
            # Its names are hidden, so it must not look empty.
            ledger.rows.put_inode(replace(node.row, entries=max(1, node.row.entries)))
    await writer.forget(files, wrong.names)


def _has_extents(ledger: Ledger, ino: int) -> bool:
    try:
        ledger.local.extents(InodeId(ino), 0)
    except NotLoaded:
        return False
    return True


def _has_ended(ledger: Ledger, ino: int) -> bool:
    node = ledger.rows.node(ino)
    return node is not None and (node.row is None or not node.row.nlink) and not ledger.holding.waits_for(ino)


def forget_ended(ledger: Ledger) -> None:
    """Drop the dirty bytes of files that are known to be deleted."""
    for ino in list(ledger.pendings):
        if _has_ended(ledger, ino):
            ledger.writes.forget_content(InodeId(ino))
