"""The folders of backups: what is in them, and which of them are old."""

import contextlib
import os
import shutil
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import msgspec

from cloudverge_embedded.settings import WEB, Settings
from cloudverge_host import strictpath
from cloudverge_host.clusterfolder import CA_NAME, Folder
from cloudverge_host.files import read_optional, write_atomically
from cloudverge_host.locks import acquire
from cloudverge_protocol.errors import Code, ProtocolFault
from cloudverge_wire.handover import take_back

INFO: Final = "backup.json"
DUMP: Final = "database.dump"
DAILY_KEPT: Final = 7
MANUAL_KEEP_DAYS: Final = 30.0
MAKING_LIMIT_S: Final = 6 * 3600.0  # a backup that takes longer has failed


class Info(msgspec.Struct, frozen=True):
    """What a backup says about itself."""

    cluster: str
    taken_at_s: float
    software: str
    automatic: bool = False
    disks: tuple[str, ...] = ()  # the data folders on added disks, for messages
    # Higher than the numbers of all earlier backups in its folder, even if the date is wrong. 0: not recorded.
    number: int = 0
    # The name of its row in ``meta.backups``, which stays if the folder is renamed. Empty: not recorded.
    name: str = ""
    keep_days: float = MANUAL_KEEP_DAYS


class OffsiteFiles:
    """The files of ``cv offsite`` in a cluster's folder. Metadata backups include ``config`` and ``key``."""

    def __init__(self, folder: Folder) -> None:
        self.config, self.key = folder.secrets / "offsite.json", folder.secrets / "recovery-key"
        self.state = folder.root / "offsite"
        self.catalog, self.work = self.state / "catalog.sqlite3", self.state / "work"
        self.last_backup = self.state / "last-backup"  # its mtime is the time of the last backup


def load_info(backup: Path) -> Info:
    """The description of a backup; raises ProtocolFault if the folder is none."""
    try:
        content = read_optional(backup / INFO)
        if content is not None:
            return msgspec.json.decode(content, type=Info)
    except OSError, msgspec.DecodeError:
        pass
    inside = max(strictpath.glob(backup, f"[0-9]*/{INFO}"), default=None)
    advice = f": name one of the backups in it, such as {inside.parent}" if inside else ""
    raise ProtocolFault(Code.INVALID, f"{backup} is not a complete backup of a CloudVerge cluster{advice}")


def backups_in(place: Path, cluster: str) -> dict[Path, Info]:
    """The complete backups of a cluster in a folder, the oldest first."""
    found = dict[Path, Info]()
    for path in strictpath.glob(place, f"*/{INFO}"):
        with contextlib.suppress(ProtocolFault):  # one damaged backup must not stop the daily backups
            info = load_info(path.parent)
            if info.cluster == cluster:
                found[path.parent] = info
    return dict(sorted(found.items(), key=lambda item: (item[1].number, item[1].taken_at_s)))


def next_number(place: Path, cluster: str) -> int:
    """The number for a new backup in a folder."""
    return 1 + max((info.number for info in backups_in(place, cluster).values()), default=0)


def place_of(folder: Folder, settings: Settings) -> Path:
    """Where the cluster's backups are."""
    return Path(settings.backups) if settings.backups else folder.backups


@contextlib.contextmanager
def reserved(unfinished: Path) -> Iterator[bool]:
    """Lock the folder of a backup that is being made. Yields False if another process has it."""
    with contextlib.ExitStack() as stack:
        is_free = True
        with contextlib.suppress(OSError):  # some network file systems cannot lock a folder
            descriptor = os.open(unfinished, os.O_RDONLY | os.O_CLOEXEC)
            stack.callback(os.close, descriptor)
            is_free = acquire(descriptor)
        yield is_free


def drop_old_backups(place: Path, cluster: str) -> None:
    """Delete a cluster's daily backups, except the newest ones, and what interrupted backups have left."""
    for path in strictpath.glob(place, ".[0-9]*_[0-9]*"):
        if abs(time.time() - path.stat().st_mtime) > MAKING_LIMIT_S:
            # Check the lock, too: a leap of the date can make a running backup look old.
            with reserved(path) as is_free:
                if is_free:
                    shutil.rmtree(path, ignore_errors=True)
    daily = [path for path, info in backups_in(place, cluster).items() if info.automatic]
    for path in daily[:-DAILY_KEPT]:
        shutil.rmtree(path, ignore_errors=True)


def restore_files(folder: Folder, backup: Path) -> None:
    """Copy the settings and secrets of a backup to a folder that lacks them."""
    take_back(folder.home_of(WEB))
    for path in strictpath.descendants(backup):
        target = folder.root / path.relative_to(backup)
        if strictpath.is_file(path) and path.name not in (INFO, DUMP) and not strictpath.exists(target):
            for above in reversed(target.parents):
                if not strictpath.exists(above):
                    above.mkdir(mode=0o700)
            write_atomically(target, path.read_bytes(), 0o644 if path.name == CA_NAME else 0o600)
