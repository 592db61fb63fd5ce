"""Refuses a backup that would fill the disk of the database."""

from pathlib import Path

from cloudverge_embedded.backup.folders import DUMP, backups_in, place_of
from cloudverge_embedded.diskspace import check_room_for_backup
from cloudverge_embedded.settings import Settings
from cloudverge_host import strictpath
from cloudverge_host.clusterfolder import Folder


def check_room(folder: Folder, settings: Settings, place: Path) -> None:
    """Raise NoRoom if a new dump would fill the disk. It is assumed to be a quarter larger than the largest kept."""
    dumps = (path / DUMP for path in backups_in(place_of(folder, settings), settings.cluster))
    largest_bytes = max((dump.stat().st_size for dump in dumps if strictpath.exists(dump)), default=0)
    check_room_for_backup(folder, place, largest_bytes * 5 // 4)
