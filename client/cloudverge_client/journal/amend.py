"""Changes or removes uncommitted operations that do not fit what other devices have done meanwhile.

One journal record contains all changes. So after a kill, either all of them are valid or none.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import NamedTuple

from cloudverge_client.journal.accept import Ledger
from cloudverge_client.journal.outbox import entry_of
from cloudverge_client.journal.reconcile import Others
from cloudverge_client.journal.records import ASIDE, AsideRecord, HeldRecord, encode
from cloudverge_protocol.ids import EntryNumber, Incarnation
from cloudverge_protocol.operations import Entry, Link, Operation, Rename
from cloudverge_protocol.touched import inodes_met

NumberedEntry = tuple[int, int]  # incarnation and number


class Added(NamedTuple):
    """An operation that reconciling adds. It must also wait for held operations on the inodes in ``after``."""

    op: Operation
    after: tuple[int, ...] = ()


def uncommitted(ledger: Ledger, others: Others) -> Iterator[Operation]:
    """The operations of this mount that the metaserver does not have, in their order."""
    yield from (entry_of(item).op for item in ledger.outbox if not others.is_committed(item))
    yield from (held.op for held in ledger.holding.held.values())


def revise(
    ledger: Ledger, others: Others, fit: Callable[[Operation], Operation | None], added: Sequence[Added]
) -> bool:
    """Amend all uncommitted operations that ``fit`` changes. Returns whether anything has changed."""
    entries: dict[NumberedEntry, Operation | None] = {
        (item.incarnation, item.number): new
        for item in ledger.outbox
        if not others.is_committed(item) and (new := fit(op := entry_of(item).op)) != op
    }
    held = {hold: new for hold, one in ledger.holding.held.items() if (new := fit(one.op)) != one.op}
    amend(ledger, entries, held, added)
    return bool(entries or held or added)


def _waiting(ledger: Ledger, hold: int, added: Added) -> HeldRecord:
    """The record of an added operation. A link or rename of a dirty file waits for the file's bytes (I9)."""
    op, writes = added.op, ledger.writes
    dirty = (op.ino,) if isinstance(op, Link | Rename) and writes.content.is_dirty(op.ino) else ()
    for ino in dirty:
        if not writes.content.is_spilled(ino):
            writes.content.save_locally(ino)
    sources = tuple((ino, writes.spilled_through(ino)) for ino in dirty)
    return HeldRecord(hold, op, tuple({*inodes_met(op), *added.after}), sources)


def amend(
    ledger: Ledger,
    entries: Mapping[NumberedEntry, Operation | None],
    held: Mapping[int, Operation | None],
    added: Sequence[Added] = (),
) -> None:
    """Replace accepted operations by new ones, or remove them where the new one is None.

    The keys of ``held`` are the numbers of held operations. The ``added`` operations are held, until the caller has
    changed the rows and releases them.
    """
    if not entries and not held and not added:
        return
    new = {
        (incarnation, number): Entry(Incarnation(incarnation), EntryNumber(number), op)
        for (incarnation, number), op in entries.items()
        if op is not None
    }
    new_held = {hold: op for hold, op in held.items() if op is not None}
    gone = tuple((Incarnation(key[0]), EntryNumber(key[1])) for key in entries if key not in new)
    gone_held = tuple(hold for hold in held if hold not in new_held)
    more = tuple(_waiting(ledger, *each) for each in enumerate(added, ledger.entries.last_hold + 1))
    record = AsideRecord(gone, gone_held, tuple(new.values()), tuple(new_held.items()), more)
    segment = ledger.journal.append(ASIDE, encode(record))
    # If a power cut lost this record, the next start would undo the amendment (see ``AsideRecord``).
    ledger.journal.sync()
    ledger.outbox.replace({key: encode(entry) for key, entry in new.items()})
    ledger.holding.replace(new_held)
    ledger.committed(ledger.outbox.remove({(int(first), int(second)) for first, second in gone}))
    given_up = [ledger.holding.held[hold] for hold in gone_held]
    for waiting in given_up:
        ledger.holding.bypass(waiting)
    ledger.give_up(given_up)
    ledger.merges += bool(more)
    for each in more:
        ledger.hold_again(each, segment)
        ledger.overtake(each.op)
