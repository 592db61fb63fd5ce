"""Decides when the supervisor starts the daily backups: that of the metadata, and the off-site one.

The first one is made some minutes after the start of a cluster. After a failure, the supervisor tries again an hour
later. The metaserver reports the age of the newest backup in its metrics.
"""

import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from cloudverge_embedded.backup.folders import OffsiteFiles, backups_in, place_of
from cloudverge_embedded.logs import log_event
from cloudverge_embedded.processes import leash
from cloudverge_embedded.settings import Settings
from cloudverge_host import strictpath
from cloudverge_host.clusterfolder import Folder

NAME: Final = "backup"  # of the log
EVERY_S: Final = 24 * 3600.0
FIRST_AFTER_S: Final = 600.0
AGAIN_AFTER_S: Final = 3600.0
LOOK_EVERY_S: Final = 600.0


class DailyBackup:
    """Starts ``module`` when ``is_due`` says so, and never waits for it. ``name`` is the name of its log."""

    def __init__(
        self,
        folder: Folder,
        name: str = NAME,
        module: str = "cloudverge_embedded.backup.make",
        is_due: Callable[[Folder, Settings, float], bool] | None = None,
    ) -> None:
        self._folder, self._name, self._module, self._is_due = (
            folder,
            name,
            module,
            is_due or _metadata_is_due,
        )
        self._process: subprocess.Popen[bytes] | None = None
        self._look_at_s = time.monotonic() + FIRST_AFTER_S

    def tick(self, settings: Settings, now_s: float) -> None:
        """Check whether a backup is due."""
        if self._process is not None and (code := self._process.poll()) is not None:
            if code:
                log_event("the daily backup failed", log=str(self._folder.log_file(self._name)))
            self._process = None
        if self._process is None and now_s >= self._look_at_s:
            self._look_at_s = now_s + LOOK_EVERY_S
            if self._is_due(self._folder, settings, time.time()):
                self._look_at_s = now_s + AGAIN_AFTER_S
                self._start()

    def _start(self) -> None:
        try:
            # The supervisor's umask makes the file private.
            with self._folder.log_file(self._name).open("ab") as log:
                self._process = subprocess.Popen(
                    [sys.executable, "-P", "-m", self._module, str(self._folder.root)],
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                    cwd="/",
                    umask=0o077,
                    preexec_fn=leash(signal.SIGTERM),
                )
        except (OSError, subprocess.SubprocessError) as error:
            log_event("the daily backup could not be started", why=str(error))


def daily_backups(folder: Folder) -> list[DailyBackup]:
    """The two daily backups: the metadata backup and the off-site backup."""
    return [DailyBackup(folder), DailyBackup(folder, "offsite", "cloudverge_offsite.daily", offsite_is_due)]


def offsite_is_due(folder: Folder, _settings: Settings, now_s: float) -> bool:
    """Whether the target has got no backup for a day.

    None is due in the first minutes after ``cv offsite set``, because the user may be about to run one.
    """
    files = OffsiteFiles(folder)
    try:
        if abs(now_s - files.config.stat().st_mtime) < FIRST_AFTER_S:
            return False
        return (
            not strictpath.exists(files.last_backup)
            or abs(now_s - files.last_backup.stat().st_mtime) > EVERY_S
        )
    except OSError:
        return False


def _metadata_is_due(folder: Folder, settings: Settings, now_s: float) -> bool:
    return is_due(place_of(folder, settings), settings.cluster, now_s)


def is_due(place: Path, cluster: str, now_s: float) -> bool:
    """Whether the newest daily backup of a cluster is older than a day, or has a date in the future."""
    try:
        found = backups_in(place, cluster).values()
    except OSError:
        return True  # the backup's process will report the error
    times_s = [info.taken_at_s for info in found if info.automatic]
    return not times_s or not -AGAIN_AFTER_S < now_s - times_s[-1] <= EVERY_S
