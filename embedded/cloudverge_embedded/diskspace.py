"""Keeps room for the cluster's own PostgreSQL on its disk (the limits: ``cloudverge_protocol.fulldisk``).

The size of the WAL is chosen at each start, so that it fits the disk. The servers get their limits from it. Other
programs obey no limit, so a reserve file holds enough space for one more start.
"""

import contextlib
import os
import shlex
import shutil
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from cloudverge_embedded.plan import AUTH, ChildSpec
from cloudverge_host import strictpath
from cloudverge_host.clusterfolder import Folder
from cloudverge_host.datadisks import lacks_disk
from cloudverge_host.files import read_optional, sync_path, write_atomically
from cloudverge_protocol.errors import Code, NoRoom
from cloudverge_protocol.fulldisk import MIB, Limits

WAL_SIZES_MB: Final = (32, 64, 128, 256, 512)  # PostgreSQL needs two segments of 16 MB
RESERVE_BYTES: Final = 96 * MIB
START_BYTES: Final = 20 * MIB  # recovery may need a new segment of the WAL
_ROOTS_PART_MAX_BYTES: Final = 160 * MIB
_SHARE_OF_DISK: Final = 32
_SHARE_OF_FREE: Final = 6  # the limits take four times the WAL, and some room must be left for files
_CHUNKSERVER_RESERVE: Final = "CLOUDVERGE_CHUNKSERVER_RESERVE_BYTES"


def wal_mb_for(total_bytes: int, available_bytes: int) -> int:
    """The ``max_wal_size`` for a disk. Pure."""
    most_bytes = min(total_bytes // _SHARE_OF_DISK, available_bytes // _SHARE_OF_FREE)
    return max((size for size in WAL_SIZES_MB if size * MIB <= most_bytes), default=WAL_SIZES_MB[0])


def choose_wal_size(folder: Folder) -> None:
    """Before a start. The choice lasts until the cluster stops, because a change restarts all servers."""
    found = os.statvfs(_disk_of(folder))
    chosen = wal_mb_for(found.f_blocks * found.f_frsize, found.f_bavail * found.f_frsize)
    write_atomically(folder.wal_size_file, b"%d\n" % chosen)


def wal_mb(folder: Folder) -> int:
    """The ``max_wal_size`` of the last start."""
    content = (read_optional(folder.wal_size_file) or b"").strip()
    return int(content) if content.isdigit() else WAL_SIZES_MB[-1]


def with_limits(folder: Folder, specs: Sequence[ChildSpec]) -> list[ChildSpec]:
    """The servers, with the options that make them leave room for PostgreSQL."""
    return [replace(spec, argv=(*spec.argv, *_options_of(folder, spec))) for spec in specs]


def _options_of(folder: Folder, spec: ChildSpec) -> tuple[str, ...]:
    if spec.name == AUTH or spec.name.startswith("metaserver-"):
        return "--database-dir", str(folder.postgres), "--database-wal-mb", str(wal_mb(folder))
    is_ours_to_set = spec.name.startswith("chunkserver-") and _CHUNKSERVER_RESERVE not in os.environ
    # The empty mountpoint of a missing disk is on the database's disk, but the server will never run there.
    if is_ours_to_set and not lacks_disk(spec.data_dir) and _shares_disk(folder, spec.data_dir):
        return "--reserve-bytes", str(_limits(folder).contents)
    return ()


def check_room_for_backup(folder: Folder, place: Path, expected_bytes: int) -> None:
    """Raise NoRoom if a backup of this size in ``place`` would take the space that deletions need."""
    if not strictpath.exists(folder.postgres_data) or not _shares_disk(folder, place):
        return
    lacking_bytes = _limits(folder).growth + expected_bytes - free_bytes(folder.postgres)
    if lacking_bytes > 0:
        raise NoRoom(
            Code.NO_SPACE,
            f"no backup is written to {place}, because the database on the same disk needs the space that is left. "
            f"Free {lacking_bytes // MIB + 1} MiB (cv backups lists what holds space), or use another disk",
        )


def keep_reserve(folder: Folder) -> None:
    """Create the reserve file if it is missing, and files can still be saved afterwards."""
    path = folder.reserve_file
    with contextlib.suppress(OSError):  # no own database, or no room: the next call tries again
        with contextlib.suppress(FileNotFoundError):
            if path.lstat().st_blocks * 512 >= RESERVE_BYTES:
                return
            path.unlink()  # its creation was interrupted, or it is a sparse copy
        size_bytes = RESERVE_BYTES + _roots_part(path.parent)
        if free_bytes(path.parent) >= size_bytes + _limits(folder).contents:
            # The folder belongs to the user of PostgreSQL. O_EXCL follows no link.
            descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
            try:
                os.posix_fallocate(descriptor, 0, size_bytes)
            finally:
                os.close(descriptor)


def _roots_part(path: Path) -> int:
    """The space that ext4 keeps for root. If root has used it, freed space refills it before other users get any.

    On a large disk, it is too much to hold a second time.
    """
    found = os.statvfs(path)
    kept_bytes = (found.f_bfree - found.f_bavail) * found.f_frsize
    return kept_bytes if kept_bytes <= _ROOTS_PART_MAX_BYTES else 0


def release_reserve(folder: Folder) -> None:
    """Delete the reserve file, if there is one."""
    folder.reserve_file.unlink(missing_ok=True)
    with contextlib.suppress(FileNotFoundError):
        sync_path(folder.postgres)  # some file systems free the space only then


def check_room_to_start(folder: Folder) -> None:
    """Raise NoRoom, with the way out, if the disk is too full for PostgreSQL."""
    if (
        not strictpath.exists(folder.postgres_data)
        or (left_bytes := free_bytes(folder.postgres)) >= START_BYTES
    ):
        return
    if strictpath.exists(folder.reserve_file):
        advice = f"Run cv up --use-reserve --dir {shlex.quote(str(folder.root))}, then delete files"
    else:
        advice = (
            f"The cluster has no reserve left. Delete other files on this disk, or old backups in {folder.backups}, "
            f"until df shows {RESERVE_BYTES // MIB} MiB as available. Then run cv up"
        )
    raise NoRoom(
        Code.NO_SPACE,
        f"the cluster cannot start, because the disk of {folder.root} is full ({left_bytes // MIB} MiB are free). "
        f"{advice}",
    )


def free_bytes(path: Path) -> int:
    """The space that users other than root may take, such as that of PostgreSQL."""
    return shutil.disk_usage(path).free


def _limits(folder: Folder) -> Limits:
    return Limits(wal_mb(folder) * MIB)


def _disk_of(folder: Folder) -> Path:
    return folder.postgres if strictpath.exists(folder.postgres) else folder.root


def _shares_disk(folder: Folder, path: Path) -> bool:
    """A link to a disk that is away does not. A folder that does not exist yet will be on the disk of its parent."""
    try:
        existing = next(each for each in (path, *path.parents) if os.path.lexists(each))
        return existing.stat().st_dev == _disk_of(folder).stat().st_dev
    except OSError:
        return False
