"""Drops the unsent last saves of deleted files when space runs out, and lists them for the user.

A deletion waits for the upload of its file's last save (``keeping``). But deleting files must end a lack of space
(I23). So such saves are dropped, the largest first, if a write does not fit, or if the chunkservers are full. The
smallest ones stay, because they would free next to nothing. A save that the local disk has damaged is dropped, too.

Example: offline, Ann deletes a video and her thesis, and copies another video until the spill is full. The first
video's bytes are dropped, and ``cv status`` names it. The thesis reaches the trash when she is online again.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from cloudverge_client.filedata.interface import FileData
from cloudverge_client.journal.accept import Ledger
from cloudverge_client.journal.amend import amend
from cloudverge_client.journal.merging.outcome import YOUNG_NS, effects
from cloudverge_client.journal.order import Held
from cloudverge_client.journal.rebuild import Gate
from cloudverge_client.metadata.knownpaths import KnownPaths
from cloudverge_client.operations.droppedlist import Dropped, DroppedList
from cloudverge_client.operations.openfiles import Handles
from cloudverge_protocol.errors import CloudVergeError
from cloudverge_protocol.ids import InodeId
from cloudverge_protocol.operations import Operation, Rename, Rmdir, Unlink

SPARED_BYTES: Final = 8 << 20
SPARED_FILES: Final = 1000
STEP_BYTES: Final = 16 << 20  # dropped at least for one write, because each step syncs the local disk


def expendable(sizes: Mapping[int, int]) -> list[int]:
    """The files that may be dropped, the largest first. ``sizes`` has the size of each. Pure."""
    files, total = sorted(sizes, key=sizes.__getitem__, reverse=True), 0
    while (
        files
        and len(sizes) - len(files) < SPARED_FILES
        and (total := total + sizes[files[-1]]) <= SPARED_BYTES
    ):
        files.pop()
    return files


class DeletedSaves:
    """The saves for which only the deletion of their file waits. ``folder`` is the mount's cache folder."""

    def __init__(self, ledger: Ledger, content: FileData, handles: Handles, gate: Gate, folder: Path) -> None:
        self._ledger, self._content, self._handles, self._gate = ledger, content, handles, gate
        self.dropped = DroppedList(folder)

    def give_way(self) -> bool:
        """Drop some saves, because a write does not fit. Returns whether there were any."""
        saves, chosen, freed = self._saves(), list[int](), 0
        for ino in self._expendable(saves):
            if freed >= STEP_BYTES:
                break
            chosen.append(ino)
            freed += self._content.dirty_size(InodeId(ino))[0]
        self._drop({ino: saves[ino] for ino in chosen}, "its space was needed")
        return bool(chosen)

    def drop_if_servers_full(self) -> None:
        """Drop the saves that would keep their deletions from freeing space on the servers."""
        if self._content.are_servers_full:
            saves = self._saves()
            self._drop(
                {ino: saves[ino] for ino in self._expendable(saves)}, "the servers had no space for it"
            )

    def tend(self) -> None:
        """Drop the saves that cannot be uploaded. Call this regularly while operations are held."""
        self.drop_if_servers_full()
        if stuck := self._content.stuck_files():
            damaged = {ino: waiters for ino, waiters in self._saves().items() if ino in stuck}
            self._drop(damaged, "the local disk had damaged it")

    def _saves(self) -> dict[int, list[Held]]:
        """The dirty files that no program can reach any more, each with the deletions that wait for it."""
        ledger = self._ledger
        if self._gate.closed is not None or ledger.unbuilt is not None:
            return {}
        opened = self._handles.open_files()
        return {
            ino: waiters
            for ino, waiters in ledger.holding.deleting().items()
            if ino in ledger.pendings and ino in ledger.rows.orphans and ino not in opened
        }

    def _expendable(self, saves: Mapping[int, object]) -> list[int]:
        return expendable({ino: self._ledger.pendings[ino].size for ino in saves})

    def _drop(self, saves: Mapping[int, Sequence[Held]], reason: str) -> None:
        if not saves:
            return
        ledger = self._ledger
        # The list comes first, so that a kill cannot hide a loss.
        self.dropped.add(self._described({ino: waiters[-1].op for ino, waiters in saves.items()}, reason))
        with suppress(
            CloudVergeError
        ):  # the journal is full; the deletions are right without this change, too
            amend(ledger, {}, {held.hold: _without_save(held.op) for each in saves.values() for held in each})
        for ino in saves:
            with suppress(CloudVergeError):  # the bytes are dropped even if the journal cannot record that
                ledger.writes.ended(InodeId(ino))
        ledger.entries.release_all(ledger.holding.all_ready())

    def _described(self, deletions: Mapping[int, Operation], reason: str) -> list[Dropped]:
        """The lines for the list. Short-lived files get none, because their states may go early anyway."""
        ledger = self._ledger
        places = {ino: effects(op)[-1][0] for ino, op in deletions.items() if self._is_promised(ino, op)}
        ops = (held.op for held in ledger.holding.held.values())
        removed: dict[int, tuple[int, bytes]] = {
            op.ino: (op.parent, op.name) for op in ops if type(op) is Rmdir
        }
        for ino, (folder, path) in places.items():
            while folder in removed:
                folder, path = removed[folder][0], removed[folder][1] + b"/" + path
            places[ino] = folder, path
        paths = KnownPaths(ledger.rows, {InodeId(folder) for folder, _ in places.values()})
        return [Dropped(ino, paths.path(*place), ledger.clock_ns(), reason) for ino, place in places.items()]

    def _is_promised(self, ino: int, op: Operation) -> bool:
        assert isinstance(op, Unlink | Rename)
        row = self._ledger.entries.row(ino)
        return op.trashed or row is None or op.now_ns - row.btime_ns >= YOUNG_NS


def _without_save(op: Operation) -> Operation:
    """The same deletion, which may share a batch with the start of the dropped save, such as its truncation.

    The trash then gets the contents from before that save, and not an empty file.
    """
    assert isinstance(op, Unlink | Rename)
    return replace(op, keeps_save=False, trashed=op.trashed and (op.by_user or isinstance(op, Rename)))
