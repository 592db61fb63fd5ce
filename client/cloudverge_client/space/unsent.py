"""Tells whether a folder of a mount has unsent changes, without the servers and without changing the folder.

A mount that has sent everything notes the end of its journal in the file ``sent``. Otherwise the journal is read. A
change counts as unsent until the journal records that it is committed or set aside.
"""

import contextlib
from pathlib import Path

from cloudverge_host import strictpath
from cloudverge_protocol.errors import CloudVergeError

# These are slow to import, and cv status and cvumount seldom need them.
lazy from cloudverge_client.journal import records
lazy from cloudverge_client.journal.outbox import entry_of, item_of
lazy from cloudverge_client.journal.replay import Verdicts
lazy from cloudverge_client.journal.segments import records_in
lazy from cloudverge_protocol.codec import decode
lazy from cloudverge_protocol.operations import ChunkDone, Reap


def note_all_sent(folder: Path) -> None:
    """Record that the servers have everything in the journal. The journal must be closed."""
    with contextlib.suppress(OSError):
        (folder / "sent").write_bytes(_journal_end(folder))


def has_unsent(folder: Path) -> bool:
    """Whether the folder has unsent changes. True also if the journal cannot be read."""
    try:
        end = _journal_end(folder)
        with contextlib.suppress(FileNotFoundError):
            if (folder / "sent").read_bytes() == end:
                return False
        return bool(end) and _finds_unsent(folder)
    except OSError, CloudVergeError:
        return True


def _journal_end(folder: Path) -> bytes:
    last = max(strictpath.glob(folder / "journal", "*.log"), default=None)
    if last is None:
        return b""
    found = last.stat()
    return f"{last.name} {found.st_size} {int(found.st_mtime)}\n".encode()


def _finds_unsent(folder: Path) -> bool:
    verdicts, waiting = Verdicts({}), set[int]()
    for found in records_in(folder / "journal"):
        verdicts.learn(found)
        if found.kind == records.HELD:
            waiting.add(decode(records.HeldRecord, found.payload).hold)
        elif found.kind == records.ASIDE:
            waiting.update(each.hold for each in decode(records.AsideRecord, found.payload).added)
        elif found.kind == records.RELEASED:
            waiting.discard(decode(records.ReleasedRecord, found.payload).hold)
    if waiting - verdicts.aside_holds or verdicts.files_with_uncommitted_bytes():
        return True
    return any(
        not verdicts.is_committed(item.incarnation, item.number)
        and not verdicts.is_aside(item.incarnation, item.number)
        and not isinstance(entry_of(item).op, ChunkDone | Reap)
        for item in map(item_of, records_in(folder / "journal"))
        if item is not None
    )
