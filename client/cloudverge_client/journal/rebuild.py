"""Rebuilds rows: the local view is the servers' state with our own uncommitted operations applied to it.

A local row can mix committed and uncommitted changes, so it cannot be patched when one of them turns out wrong.
``rebase`` forgets the rows that may be wrong: rows that other mounts have changed, rows whose committed changes the
local database lacks, and rows of uncommitted operations. It loads them afresh, and applies the uncommitted operations
again, in their order.

Example: Ann's laptop has an uncommitted new file in docs/, and learns that Bob has changed the mode of docs/. It
forgets the folder's row, loads Bob's version, and applies her Create again.

If the network fails meanwhile, ``Ledger.unbuilt`` names the rows that lack uncommitted operations. Until another
``rebase`` has succeeded, no dirty bytes enter the journal, because their files may seem not to exist.

Invariants: ``rebase`` runs while nothing is sent, and behind the closed ``Gate``. All other code that applies a rule or
reads rows waits at the gate, immediately before its synchronous part. So it never sees rows that are half rebuilt.

The rules may refuse an uncommitted operation, because another device has changed the space meanwhile. It is then left
out of the view. If it is a journal entry, the metaserver will refuse it too, and it is set aside then.
"""

from collections.abc import AsyncIterator, Callable, Collection, Iterable, Iterator
from contextlib import asynccontextmanager, suppress
from itertools import islice
from typing import Final

import structlog
import trio

from cloudverge_client.journal.accept import Ledger, made
from cloudverge_client.journal.order import Held
from cloudverge_client.journal.outbox import Item, entry_of
from cloudverge_client.journal.reconcile import Reconciler
from cloudverge_client.metadata.cache import UNKNOWN
from cloudverge_client.metadata.databasewriter import ReplicaWriter
from cloudverge_client.metadata.loader import Loader
from cloudverge_client.metadata.stalerows import StaleRows
from cloudverge_client.metadata.workingset import LocalSet, NotLoaded
from cloudverge_protocol.errors import CloudVergeError, Refused
from cloudverge_protocol.ids import InodeId
from cloudverge_protocol.operations import Link, Operation, Write
from cloudverge_protocol.rules import apply
from cloudverge_protocol.touched import Touched, nothing_touched


class Gate:
    """Keeps other tasks from using the rows while these are rebuilt.

    ``closed`` is None while the gate is open, which it nearly always is. Otherwise it is the event to wait for.
    """

    def __init__(self) -> None:
        self.closed: trio.Event | None = None
        self.progress = 0  # grows while long work behind the closed gate advances (invariant I30)
        self._lock = trio.Lock()

    def advance(self) -> None:
        """Note progress of the work behind the closed gate, so that waiting system calls do not time out."""
        self.progress += 1

    async def passed(self) -> None:
        """Wait until the gate is open."""
        while self.closed is not None:
            await self.closed.wait()

    @asynccontextmanager
    async def shut(self) -> AsyncIterator[None]:
        """Close the gate for all other tasks."""
        async with self._lock:
            self.closed = event = trio.Event()
            try:
                yield
            finally:
                self.closed = None
                event.set()


SLICE = 500  # operations whose rows are loaded together
# The longest wait for the kernel to drop its cached copies of some rows. If it takes longer, it may itself be waiting
# for a request that is stopped at the gate.
KERNEL_WITHIN_S: Final = 1.0

DropInKernel = Callable[[set[int], set[tuple[int, bytes]]], trio.Event]

_log = structlog.get_logger()


class Rebase:
    """Rebuilds rows of the local view. ``drop_in_kernel`` invalidates the kernel's caches: see ``InodeView``."""

    def __init__(
        self, ledger: Ledger, loader: Loader, writer: ReplicaWriter, gate: Gate, drop_in_kernel: DropInKernel
    ) -> None:
        self._gate, self._drop_in_kernel = gate, drop_in_kernel
        self._ledger = ledger
        self._loader = loader
        self._writer = writer

    async def rebase(
        self,
        touched: Touched,
        reconciler: Reconciler | None = None,
        kept: Collection[int] = (),
        prepare: Callable[[], None] = lambda: None,
        lacking: Iterable[Operation] = (),
        stale: StaleRows | None = None,
    ) -> list[Held]:
        """Rebuild the ``touched`` rows, except those of ``kept`` inodes. Returns the held operations that do not fit.

        - ``reconciler`` fits the operations to what others have done. The caller must then store its changes.
        - ``prepare`` is called once the old rows are forgotten, and can supply rows.
        - ``lacking`` are committed operations that the rows lack. They are applied first.
        - ``stale`` has further rows to rebuild. This method drops these from the kernel's caches; the caller drops the
          ``touched`` ones.
        """
        all_touched = nothing_touched()
        all_touched.include(*touched)
        for op, _ in self._uncommitted():
            all_touched.add(op)
        if self._ledger.unbuilt is not None:
            all_touched.include(*self._ledger.unbuilt)
        if stale is not None:
            all_touched.inodes.update(self._ledger.pendings, self._ledger.rows.orphans)
        elif not all_touched.inodes:
            return []
        all_touched.inodes.difference_update(kept)
        self._loader.generation += 1
        self._loader.forgot(self._ledger.rows.known_among(all_touched.inodes))
        self._ledger.subscribers.forgetting(all_touched.inodes)
        self._ledger.unbuilt = all_touched
        await self._writer.forget(all_touched.inodes, all_touched.names)
        self._loader.generation += 1
        if stale is not None:
            await self._forget_in_parts(stale, kept)
        prepare()
        for op in lacking:
            with suppress(Refused):
                await self._do(op, None)
        refused = await self._again(reconciler)
        await self._load_dirty(all_touched.inodes)
        await self._prune_orphans(all_touched.inodes)
        self._ledger.unbuilt = None
        return refused

    async def _forget_in_parts(self, stale: StaleRows, kept: Collection[int]) -> None:
        """Forget the stale rows in parts. Wait for the kernel after each part, or its notifications pile up."""
        rows, dropped = self._ledger.rows, None
        for inodes, names in stale.parts(rows.replica):
            inodes.difference_update(kept)
            known = rows.known_among(inodes)
            self._loader.generation += 1
            self._loader.forgot(known)
            self._ledger.subscribers.forgetting(known)
            try:
                await self._writer.drop(inodes, names)
            # Tell the kernel even after a cancellation: the next rebuild may not find these rows in the local database
            # any more, and the kernel would keep its outdated copies.
            finally:
                self._loader.generation += 1
                is_blocked = dropped is not None and not dropped.is_set()
                dropped = self._drop_in_kernel(inodes, names)
            self._gate.advance()
            with trio.move_on_after(0 if is_blocked else KERNEL_WITHIN_S):
                await dropped.wait()

    def _uncommitted(self) -> Iterator[tuple[Operation, Held | Item]]:
        for item in self._ledger.outbox:
            yield entry_of(item).op, item
        for held in self._ledger.holding.held.values():
            yield held.op, held

    async def _again(self, reconciler: Reconciler | None) -> list[Held]:
        refused: list[Held] = []
        operations = iter(list(self._uncommitted()))
        while part := list(islice(operations, SLICE)):
            await self._preload(op for op, _ in part)
            await trio.lowlevel.checkpoint()
            for op, source in part:
                if reconciler is not None and reconciler.is_committed(source):
                    continue  # the loaded rows already include this operation
                try:
                    done = await self._do(op, reconciler)
                except Refused as error:
                    _log.warning(
                        "an uncommitted change no longer fits", operation=str(op), reason=error.message
                    )
                    if reconciler is not None and reconciler.may_drop(op):
                        reconciler.changed(source, None)
                    elif isinstance(source, Held):
                        refused.append(source)
                else:
                    if reconciler is not None and done != op:
                        reconciler.changed(source, done)
            await self._writer.relief()
        return refused

    async def _preload(self, ops: Iterable[Operation]) -> None:
        needed, newborn = nothing_touched(), set()
        for op in ops:
            needed.add(op)
            newborn.add(made(op))
        rows = self._ledger.rows
        inodes = [ino for ino in needed.inodes - newborn if rows.node(ino) is None]
        await self._loader.inodes(inodes)
        names = [key for key in needed.names if key[0] not in newborn and rows.name(*key) is UNKNOWN]
        await self._loader.names(names)

    async def _do(self, op: Operation, reconciler: Reconciler | None) -> Operation | None:
        """Apply an operation, or the one that the reconciler puts in its place. Returns the applied operation."""
        local = LocalSet(self._ledger.rows)
        while True:
            local.begin(made(op))
            if isinstance(op, Link):
                self._know_orphan(op.ino)
            try:
                fitting = op if reconciler is None else reconciler.fit(op, local)
                if fitting is not None:
                    apply(fitting, local)
            except NotLoaded as missing:
                await self._loader.load(missing)
                continue
            local.commit()
            return fitting

    def _know_orphan(self, ino: int) -> None:
        """Note a file without a name as an orphan of this mount, before an uncommitted Link of it is applied again.

        A newly created local database has no record of our orphans, and the rules refuse to link any other file without
        a name.
        """
        node = self._ledger.rows.node(ino)
        if node is not None and node.row is not None and not node.row.nlink:
            self._ledger.rows.add_orphan(ino)

    async def _load_dirty(self, among: set[int]) -> None:
        """Load the rows of dirty files, because their Writes cannot wait for a load.

        Drop the dirty bytes of files that do not exist.
        """
        for ino in list(self._ledger.pendings):
            if ino in among and not await self.load_whole(ino):
                self._ledger.writes.forget_content(InodeId(ino))

    async def _prune_orphans(self, among: set[int]) -> None:
        """Drop orphans that have a name again, or do not exist, because their unlink was undone."""
        rows = self._ledger.rows
        for ino in [ino for ino in rows.orphans if ino in among]:
            while (node := rows.node(ino)) is None:
                await self._loader.inodes((ino,))
            if node.row is None or node.row.nlink:
                rows.drop_orphan(ino)

    async def load_whole(self, ino: int) -> bool:
        """Load a file's row and extents. Returns whether the file exists."""
        local = LocalSet(self._ledger.rows)
        while True:
            try:
                row = local.inode(InodeId(ino))
                if row is not None:
                    local.extents(InodeId(ino), 0)
                return row is not None
            except NotLoaded as missing:
                await self._loader.load(missing)


def describe(op: Operation, error: CloudVergeError | None = None) -> str:
    """One line about an operation, for the user."""
    text = f"{type(op).__name__.lower()}"
    for field in ("name", "new_name"):
        name = getattr(op, field, None)
        if name is not None:
            text += f" {name.decode('utf-8', 'backslashreplace')!r}"
    if isinstance(op, Write):
        text += f" of {sum(extent.length for extent in op.extents)} bytes"
    return text if error is None else f"{text}: {error.message}"
