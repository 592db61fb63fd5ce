"""The list of a mount's pins, stored in the file ``pins.json``."""

import os
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec
import structlog

from cloudverge_client.localdisk import disk_fault
from cloudverge_host.files import write_atomically
from cloudverge_protocol import jsontext
from cloudverge_protocol.errors import Code, NoRoom

PINS: Final = "pins.json"
FOLLOWED: Final = "pins.seq"
PINS_MAX: Final = 10_000

_log = structlog.get_logger()


class Pin(msgspec.Struct, frozen=True):
    """A ``path`` that the user chose, with the inode that it led to last, so that the pin can follow a rename.

    ``folder`` and ``name`` are the last component of the path, or the first one that does not exist. ``former`` is the
    path before a rename. The rename may have been a step of an editor's save, so that path gets its pin back if it
    exists again before ``former_until``, in Unix seconds, or at any time if that is None.
    """

    ino: int  # 0 if no inode is known
    folder: int
    name: str  # encoded as Python encodes file names
    is_dir: bool
    path: str = ""  # begins with a slash; earlier releases did not store it
    links: int = 1  # the file's number of hard links; if it has fewer now, its name was deleted, not renamed
    former: str = ""
    former_until: float | None = None

    @property
    def place(self) -> tuple[int, bytes]:
        """The folder and the name."""
        return self.folder, os.fsencode(self.name)


class PinList:
    """The pins, in memory and on the disk. Change ``pins`` only through ``store``."""

    def __init__(self, folder: Path) -> None:
        self._path = folder / PINS
        self.pins: tuple[Pin, ...] = ()
        self.trouble = ""
        self._noted: int | None = None
        try:
            self.pins = jsontext.decode(self._path.read_bytes(), tuple[Pin, ...])
        except FileNotFoundError:
            pass
        except (OSError, msgspec.DecodeError) as error:
            _log.error("the pins cannot be read", path=str(self._path), error=str(error))
            self.trouble = f"{self._path} is damaged, so nothing is kept on this device: run cv pin again"

    @property
    def distinct(self) -> Collection[Pin]:
        """One pin for each path, as users see them. After renames, several pins can differ only in ``former``."""
        return {pin.path or pin.place: pin for pin in self.pins}.values()

    def store(self, pins: tuple[Pin, ...]) -> None:
        """Replace all pins. Raises CloudVergeError, and then changes nothing."""
        if len(pins) > PINS_MAX:
            raise NoRoom(
                Code.NO_SPACE, f"a mount can have {PINS_MAX} pins: pin a folder instead of its files"
            )
        try:
            write_atomically(self._path, jsontext.encode(pins))
        except OSError as error:
            raise disk_fault(error, f"{self._path} cannot be written") from None
        self.pins, self.trouble = pins, ""

    def followed_to(self) -> int | None:
        """The seq of the last ``note_followed``, or an earlier one after a power cut."""
        try:
            with self._path.with_name(FOLLOWED).open("rb") as file:
                return abs(int(file.read(20)))
        except OSError, ValueError:
            return None

    def note_followed(self, seq: int) -> None:
        """Record that the pins have followed the oplog up to this seq.

        This is called after most changes, so it must not cost a sync. It overwrites the file in place, because ext4
        flushes a file that is truncated or replaced.
        """
        if seq != self._noted:
            with suppress(OSError):
                descriptor = os.open(self._path.with_name(FOLLOWED), os.O_WRONLY | os.O_CREAT, 0o600)
                with open(descriptor, "wb") as file:
                    file.write(b"%20d\n" % seq)
                self._noted = seq
