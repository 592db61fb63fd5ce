"""Recognizes a cache folder that was copied. Two mounts with one ``cache-id`` would end each other's session.

The file ``place`` says on which machine and at which path the folder was used last. A copy without unsent changes gets
a new id. A copy with unsent changes is refused, because only one of the two folders may send them.

A disk image or a backup comes back at the same place, so ``place`` does not reveal it. The metaserver's reply does. The
file ``incarnation`` names the last incarnation that this folder has opened, and only another folder can have closed
that one, or used a later one. The file has one of three forms: the session with that incarnation; CLOSED and the same,
after a clean unmount; or TAKEN, once a copy was detected.

Example: Ann's laptop has used incarnation 5 when she takes a disk image, and goes on with incarnation 6. Later she
restores the image. The metaserver reports entries of 6, which this folder never opened. So the mount saves its unsent
changes in the recovery folder, and begins a new session (``OpenSpace._give_way``).
"""

import contextlib
import os
import shutil
import socket
from collections.abc import Mapping
from pathlib import Path
from typing import Final

import msgspec

from cloudverge_client.journal.outbox import item_of
from cloudverge_client.journal.segments import records_in
from cloudverge_client.space.lastsession import LAST_SESSION, LastSession
from cloudverge_client.space.unsent import has_unsent
from cloudverge_host import strictpath
from cloudverge_host.files import write_atomically
from cloudverge_protocol import jsontext
from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.messages import SessionReply

MACHINE_ID: Final = Path("/etc/machine-id")
TAKEN: Final = b"taken by a copy"
CLOSED: Final = b"closed "


class Place(msgspec.Struct, frozen=True):
    """Where a folder is. The name of the host can change while the folder stays."""

    machine: str
    host: str
    path: str


def _read(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except FileNotFoundError, NotADirectoryError, PermissionError:
        return b""


def _place_of(folder: Path) -> Place:
    return Place(os.fsdecode(_read(MACHINE_ID).strip()), socket.gethostname(), str(folder.resolve()))


def share_an_id(folder: Path, other: Path) -> bool:
    """Whether these are two folders of the same session."""
    return _read(folder / "cache-id") == _read(other / "cache-id") != b"" and not folder.samefile(other)


def mark_as_copy(folder: Path, original: Path) -> None:
    """Record that a folder is a copy of ``original``.

    For copies that an earlier release has left without a ``place``.
    """
    write_atomically(folder / "place", jsontext.encode(_place_of(original)))


def settle(folder: Path) -> None:
    """Before a session is opened: give a copy its own id. Raises Refused for a copy with unsent changes."""
    if _read(folder / "incarnation") == TAKEN and not has_unsent(folder):
        begin_anew(folder)
    here = _place_of(folder)
    try:
        last = jsontext.decode(_read(folder / "place"), Place)
    except msgspec.DecodeError:
        last = None
    if last == here:
        return
    if last is not None:
        if not has_unsent(folder):
            begin_anew(folder, keeps_rows=True)
        elif last.machine != here.machine or share_an_id(folder, Path(last.path)):
            raise Refused(
                Code.INVALID,
                f"{folder} is a copy of {last.path} on {last.host}, with changes that were not uploaded. If the "
                f"original is still used, it sends them: delete this copy. If not, delete only {folder / 'place'}, "
                "and this copy sends them. Then mount again",
            )
    _note(folder / "place", jsontext.encode(here))


def begin_anew(folder: Path, *, keeps_rows: bool = False) -> None:
    """Drop the session of this folder. The id is deleted last, because no other session could send a remaining journal.

    With ``keeps_rows``, the local database stays until a start replaces it, because it names the files of which this
    device may have the last copies (I34).
    """
    (folder / LAST_SESSION).unlink(missing_ok=True)
    with contextlib.suppress(FileNotFoundError):
        # Delete the journal's oldest file first. The record that an entry is committed follows that entry, so a crash
        # in between leaves no committed entry that looks unsent.
        for segment in sorted((folder / "journal").iterdir()):
            segment.unlink()
    for name in ("journal", "spill"):
        shutil.rmtree(folder / name, ignore_errors=True)
    for path in (
        *(() if keeps_rows else strictpath.glob(folder, "replica.sqlite3*")),
        folder / "sent",
        folder / "cache-id",
        folder / "incarnation",
    ):
        path.unlink(missing_ok=True)


def _note(path: Path, data: bytes) -> None:
    """Write a file, or delete it if that fails. On a full disk, no note is better than an outdated one."""
    try:
        write_atomically(path, data)
    except OSError:
        with contextlib.suppress(OSError):
            path.unlink()


def was_continued(last: int, high_water: Mapping[int, int]) -> bool:
    """Whether another folder has used the session since incarnation ``last``. Pure.

    ``high_water`` has the highest committed entry number of each incarnation that is not closed. A later incarnation
    without entries proves nothing: this folder may have opened it, and lost the reply.
    """
    return last not in high_water or any(number for each, number in high_water.items() if each > last)


class Lineage:
    """The last incarnation of one folder."""

    def __init__(self, folder: Path) -> None:
        self._path = folder / "incarnation"

    def follow(self, reply: SessionReply, history: str, last: LastSession | None = None) -> bool:
        """Record the incarnation that ``reply`` has opened. ``last`` is what was stored at the previous opening.

        Returns False if a copy of the folder has used the session meanwhile.
        """
        if reply.read_only:
            return True
        session = f"{history} {reply.session}".encode()  # a restored database begins another database history
        high_water = {int(each): int(number) for each, number in reply.high_water}
        spare = 0 if last is None else last.spare_in(history, reply.session)
        if spare and last is not None and last.is_spare_used:
            is_taken = was_continued(spare, high_water) or high_water[spare] > 0
        else:
            high_water = {each: number for each, number in high_water.items() if each != spare or number}
            is_taken = self._is_taken(session, reply.incarnation, high_water)
        _note(self._path, TAKEN if is_taken else b"%s %d" % (session, reply.incarnation))
        return not is_taken

    def _is_taken(self, session: bytes, incarnation: int, high_water: Mapping[int, int]) -> bool:
        note = _read(self._path)
        known, _, last = note.rpartition(b" ")
        if known.removeprefix(CLOSED) != session or not last.isdigit():
            return note == TAKEN
        # After a clean unmount, a new id costs nothing, so any incarnation in between counts as the sign of a copy.
        if known.startswith(CLOSED):
            is_open = any(int(last) < each < incarnation for each in high_water)
            return is_open and not has_unsent(self._path.parent)
        # Earlier releases do not update the file ``incarnation``, so count the incarnations in the journal as ours,
        # too.
        return was_continued(int(last), high_water) and was_continued(
            max(int(last), self._last_in_journal()), high_water
        )

    def _last_in_journal(self) -> int:
        items = map(item_of, records_in(self._path.with_name("journal")))
        return max((item.incarnation for item in items if item is not None), default=0)

    def end(self) -> None:
        """Record that this folder is about to close its session."""
        if (note := _read(self._path)) and note != TAKEN:
            _note(self._path, CLOSED + note.removeprefix(CLOSED))
