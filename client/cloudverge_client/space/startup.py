"""Opens the file system from a cache folder and a session: ``open_vfs`` creates and connects all parts of a ``Vfs``.

``journal/recovery`` describes the steps.
"""

import contextlib
import json
import time
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path
from typing import Any, Protocol

from cloudverge_mount.filedata.interface import FileData, Sink
from cloudverge_mount.journal import recovery
from cloudverge_mount.journal.accept import Ledger
from cloudverge_mount.journal.amend import uncommitted
from cloudverge_mount.journal.conflictlist import ConflictList
from cloudverge_mount.journal.order import Held
from cloudverge_mount.journal.rebuild import Gate, Rebase
from cloudverge_mount.journal.reconcile import Others
from cloudverge_mount.journal.records import FORMAT, HeaderRecord
from cloudverge_mount.journal.recovery import CatchUp, FeedSource
from cloudverge_mount.journal.refused import Aside
from cloudverge_mount.journal.replay import Replay, Verdicts, read_journal
from cloudverge_mount.journal.segments import Journal
from cloudverge_mount.journal.sender import BatchTarget, Shipper
from cloudverge_mount.metadata.cache import Rows
from cloudverge_mount.metadata.database import Replica
from cloudverge_mount.metadata.databasewriter import ReplicaWriter
from cloudverge_mount.metadata.loader import Loader, TreeSource
from cloudverge_mount.metadata.workingset import NotLoaded
from cloudverge_mount.operations.conflictcopies import label_now
from cloudverge_mount.operations.contentport import ContentPort
from cloudverge_mount.operations.context import Core, OwnerPolicy
from cloudverge_mount.operations.nameless import freed
from cloudverge_mount.operations.openfiles import WAITED
from cloudverge_mount.operations.vfs import Vfs
from cloudverge_mount.servers.sessioninfo import Rights
from cloudverge_protocol.errors import ChunkFault, CloudVergeError, Code
from cloudverge_protocol.ids import ROOT_INODE, InodeId
from cloudverge_protocol.operations import ChunkDone, Reap

__all__ = ["Meta", "OwnerPolicy", "Vfs", "open_vfs"]


class Meta(TreeSource, BatchTarget, FeedSource, Protocol):
    """The part of the metaserver's client that ``Vfs`` needs."""


async def open_vfs(
    cache_dir: Path,
    session: Rights,
    meta: Meta,
    make_content: Callable[[Sink], FileData],
    owners: OwnerPolicy,
    *,
    clock_ns: Callable[[], int] = time.time_ns,
    device_name: str = "",
) -> Vfs:
    """Restore the state in the cache folder, and make the file system ready. ``make_content(sink)`` creates Content.

    The session must be open, and ``Content.run`` must start only afterwards, followed by ``vfs.run``.
    """
    start = _Start(cache_dir, session, meta, device_name)
    try:
        return await start.open(make_content, owners, clock_ns)
    except BaseException:
        start.close()
        raise


class _Start:
    """The steps of ``recovery`` over one cache folder."""

    def __init__(self, cache_dir: Path, rights: Rights, meta: Meta, device_name: str) -> None:
        self._device_name = device_name
        self._rights = rights
        self._meta = meta
        self._cache_dir = cache_dir
        self._path = cache_dir / "replica.sqlite3"
        self._journal = Journal(cache_dir / "journal", self._header)
        self._verdicts = Verdicts({int(key): int(value) for key, value in rights.high_water.items()})
        self._numbers: dict[int, int] = {}
        self._replica: Replica | None = None
        self._seen = -1  # the mount knew all changes up to this seq; -1: unknown

    def close(self) -> None:
        """Close the files after a failed start, without changing the folder."""
        self._journal.close()
        if self._replica is not None:
            self._replica.close()

    async def open(
        self, make_content: Callable[[Sink], FileData], owners: OwnerPolicy, clock_ns: Callable[[], int]
    ) -> Vfs:
        read_journal(self._journal, self._verdicts)
        catch_up = CatchUp(self._rights, self._meta)
        replica, others = await self._open_replica(catch_up)
        position = int(replica.state("position") or 0)
        ledger = Ledger(Rows(replica), self._journal, self._rights)
        port = ContentPort(ledger)
        vfs = self._assemble(ledger, port, catch_up, owners, clock_ns, self._seen)
        ledger.writes.content = vfs.core.content = make_content(port)
        replay = recovery.replay_into(ledger, vfs.core.content, self._verdicts, position)
        if not others.is_complete:
            await catch_up.compare(others, ledger, self._seen)
        recovery.forget_clean(ledger)
        must_reconcile = self._must_reconcile(ledger, others)
        await self._rebuild(vfs, others, replay, must_reconcile)
        if must_reconcile:
            await vfs.changes.begin(others)
        self._note_high_water(vfs.core)
        old = replay.incarnations | {int(incarnation) for incarnation in self._rights.high_water}
        vfs.core.shipper.retire(old - {int(self._rights.incarnation)}, ())
        await self._load_root(vfs.core)
        with contextlib.suppress(CloudVergeError):  # a full disk; ``ReplicaWriter`` tries again
            await vfs.core.writer.write()  # after a kill now, later changes must not look like conflicts
        return vfs

    async def _open_replica(self, catch_up: CatchUp) -> tuple[Replica, Others]:
        """The local database, and what others have done since then."""
        replica = self._replica = recovery.open_replica(self._path)
        if recovery.belongs(
            replica, self._rights, self._journal, any_history=self._verdicts.may_have_unsent()
        ):
            self._numbers = {int(k): v for k, v in json.loads(replica.state("numbers") or "{}").items()}
            self._seen = int(replica.state("seq") or 0)
            is_restored = replica.state("history") != self._rights.history
            found = None if is_restored else await catch_up.foreign(self._seen, self._known())
            if found is not None:
                return replica, found
            if self._has_own_versions():
                return replica, Others(self._rights.seq, is_complete=False)
        replica.close()
        known = max(self._seen, self._verdicts.seen)
        self._seen = min(known, self._rights.seq) if known >= 0 else int(self._rights.seq)
        found = await catch_up.foreign(self._seen)
        replica = self._replica = recovery.new_replica(self._path)
        return replica, found or Others(self._rights.seq, is_complete=False)

    def _has_own_versions(self) -> bool:
        """Whether the database may have the only rows of files with unsent changes, and lacks no own entry."""
        known = self._known()
        is_whole = all(number <= known.get(key, 0) for key, number in self._rights.high_water.items())
        return is_whole and self._verdicts.may_have_unsent() and self._seen < self._rights.seq

    def _header(self, valid_end: int) -> HeaderRecord:
        rights = self._rights
        return HeaderRecord(
            FORMAT,
            rights.cluster,
            rights.history,
            int(rights.space),
            int(rights.session),
            valid_end,
            self._seen,
        )

    def _known(self) -> dict[int, int]:
        """The highest entry number in the database or the journal, for each of our incarnations."""
        in_journal = self._verdicts.last_number
        return {
            key: max(self._numbers.get(key, 0), in_journal.get(key, 0))
            for key in self._numbers.keys() | in_journal.keys()
        }

    def _assemble(
        self,
        ledger: Ledger,
        port: ContentPort,
        catch_up: CatchUp,
        owners: OwnerPolicy,
        clock_ns: Callable[[], int],
        seq: int,
    ) -> Vfs:
        gate = Gate()
        writer = ReplicaWriter(ledger.rows, lambda: self._state(ledger, vfs), ledger.trim)
        loader = Loader(ledger.rows, self._meta, self._rights.space, writer.relief)
        rebase = Rebase(ledger, loader, writer)
        aside = Aside(ledger, rebase, gate, self._cache_dir / "recovery")
        shipper = Shipper(ledger, self._meta, aside.entry)
        core = port.core = Core(ledger, loader, writer, shipper, aside, gate, owners, clock_ns)
        core.device_name = self._device_name or core.device_name
        vfs = Vfs(core, rebase, catch_up, ConflictList(self._cache_dir), seq)
        self._connect(vfs)
        return vfs

    def _connect(self, vfs: Vfs) -> None:
        """Connect the callbacks to parts that are created later than their callers."""
        ledger, shipper = vfs.core.ledger, vfs.core.shipper
        ledger.outbox.on_push = shipper.wake
        ledger.writes.on_freed = partial(freed, vfs.core)
        shipper.on_committed = vfs.changes.note_seq
        self._rights.on_claim(ledger.quota.claims)
        self._rights.on_reopened(vfs.reopened)
        self._rights.on_seq(vfs.seq_is)

    def _state(self, ledger: Ledger, vfs: Vfs) -> dict[str, Any]:
        """The state of the mount that the local database contains."""
        rights, self._seen = self._rights, vfs.changes.seq
        numbers = {**self._known(), int(ledger.entries.incarnation): ledger.entries.number}
        return {
            "cluster": rights.cluster,
            "history": rights.history,
            "space": int(rights.space),
            "position": ledger.journal.end,
            "seq": vfs.changes.seq,
            "numbers": json.dumps(dict(sorted(numbers.items())[-16:])),
        }

    # --- rebuilding --------------------------------------------------------------------------------------

    def _must_reconcile(self, ledger: Ledger, others: Others) -> bool:
        """Whether this mount has unsent work, and others may have changed the space."""
        if self._seen >= others.seq or (others.is_complete and not others.touched.inodes):
            return False
        return bool(ledger.pendings) or not all(
            isinstance(op, Reap | ChunkDone) for op in uncommitted(ledger, others)
        )

    async def _rebuild(self, vfs: Vfs, others: Others, replay: Replay, must_reconcile: bool) -> None:
        """Apply all accepted changes to rows and dirty files. Set aside those that are impossible now.

        If others have changed the space, too, it stays as this mount knew it until ``RemoteChanges`` has reconciled.
        """
        core, ledger = vfs.core, vfs.core.ledger
        if must_reconcile:
            await vfs.changes.reconciling.restore_view(others, replay.doubtful)
        else:
            others.touched.include(*replay.doubtful)
            if not others.is_complete:
                others.touched.include(*core.rows.everything())
            kept = await vfs.copies.restore(others)
            await vfs.changes.fit_own(others, label_now(core.clock_ns()), {}, kept)
        core.doubt()
        if not core.is_doubtful and not must_reconcile:
            vfs.changes.seq = others.seq
        self._drop_orphans(core)
        for ino in list(ledger.pendings):
            if not await vfs.rebase.load_whole(ino) or self._has_ended(core, ino):
                ledger.writes.forget_content(InodeId(ino))
        for ino, why in core.content.finish_restore().items():
            await self._set_lost_aside(core, ino, ChunkFault(Code.DAMAGED, why))
            ledger.writes.forget_content(ino)
        for ino, number in replay.torn.items():
            if await vfs.rebase.load_whole(ino) and not self._has_ended(core, ino):
                why = (
                    f"inode {ino} is as before its last save, because the local disk lacks some of its bytes"
                )
                await self._set_lost_aside(core, ino, ChunkFault(Code.DAMAGED, why), number)
        for ino, said in replay.last.items():
            if await vfs.rebase.load_whole(ino):
                ledger.show_last(ino, said)
        with contextlib.suppress(CloudVergeError):  # the journal's disk is full: ``Vfs`` tries again
            ledger.writes.retry()
        ledger.drop_dead_spill()

    def _drop_orphans(self, core: Core) -> None:
        """Drop orphans, because no file is open at a start. The metaserver deletes those of old incarnations."""
        for ino in list(core.rows.orphans):
            if core.holding.waits_for(ino):
                core.handles.pin(ino, WAITED)
            else:
                core.rows.drop_inode(ino)
                core.rows.drop_orphan(ino)

    def _has_ended(self, core: Core, ino: int) -> bool:
        """Whether this file has no name. A new local database does not list it as an orphan."""
        node = core.rows.node(ino)
        return (
            node is not None
            and node.row is not None
            and not node.row.nlink
            and not core.holding.waits_for(ino)
        )

    async def _set_lost_aside(self, core: Core, ino: InodeId, error: CloudVergeError, since: int = 0) -> None:
        """Set aside the operations that wait for lost bytes of this file, from spill number ``since`` on."""
        waiting: Iterable[Held] = [
            held
            for held in core.holding.held.values()
            if ino in held.sources and not 0 < held.sources[ino] < since
        ]
        await core.aside.held(waiting, error)
        core.aside.fail([ino], error)
        core.aside.reasons.append(f"bytes of a closed file were lost: {error.message}")

    def _note_high_water(self, core: Core) -> None:
        """Record the committed entries of each incarnation, which the metaserver forgets when it is closed."""
        for incarnation, number in self._rights.high_water.items():
            if number > 0 and self._verdicts.last_number.get(incarnation, 0) >= number:
                core.shipper.record_acked(incarnation, number)

    async def _load_root(self, core: Core) -> None:
        while True:
            try:
                core.ledger.local.inode(ROOT_INODE)
                return
            except NotLoaded as missing:
                await core.loader.load(missing)
