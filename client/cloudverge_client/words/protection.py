"""What protects the files from the loss of a disk, in words for ``cv status``, ``cvmount`` and the web page. Pure.

It reads the keys ``backup`` and ``is_on_one_disk`` of the metaserver's answers. Earlier metaservers send neither, and
then there is nothing to say.
"""

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from cloudverge_client.words.pendingwork import count_in_words, size_in_words

DAY_S: Final = 86_400
TOO_OLD_S: Final = 2 * DAY_S  # as in the alert CompleteBackupTooOld
_LOOK: Final = "see cv offsite list on the server"

Status = Mapping[str, Any]


class BackupState(NamedTuple):
    """``is_problem``: backups are set up, but do not work. To have none is the administrator's choice."""

    text: str
    is_problem: bool = False


def backup_state(status: Status) -> BackupState:
    """The age of the last complete backup, and what to do if something is wrong."""
    backup = status.get("backup")
    if not backup:
        return BackupState("")
    if not backup["is_set_up"]:
        return BackupState("there is no complete backup: cv offsite set DIR on the server sets one up")
    age_s, last = backup["age_s"], _last(backup)
    if backup["is_paused"]:
        resume = "to resume them, run cv offsite set --take-over on the server"
        return BackupState(f"backups are paused since the cluster was restored, and {last}: {resume}", True)
    facts = f"{last}; {_progress(backup)}" if backup["is_running"] else last
    if backup["is_failing"]:
        return BackupState(f"the last backup failed, and {facts}: {_LOOK}", True)
    if (backup["set_up_for_s"] if age_s is None else age_s) > TOO_OLD_S:
        return BackupState(f"{facts}: {_LOOK}", True)
    if age_s is None and not backup["is_running"]:
        return BackupState(f"{last}: cv offsite run on the server makes one now")
    return BackupState(facts)


def _last(backup: Status) -> str:
    if backup["age_s"] is None:
        return "there is no complete backup yet"
    place = " (on a disk of the cluster)" if backup["is_same_disk"] else ""
    return f"the last complete backup is {_age(backup['age_s'])} old{place}"


def _age(age_s: float) -> str:
    if age_s >= TOO_OLD_S:
        return count_in_words(int(age_s // DAY_S), "day")
    if age_s >= 3600:
        return count_in_words(int(age_s // 3600), "hour")
    return count_in_words(int(age_s // 60), "minute") if age_s >= 60 else "less than a minute"


def _progress(backup: Status) -> str:
    if not backup["wanted_bytes"]:  # the run has not counted yet
        return "one is being made"
    sent, wanted = size_in_words(backup["sent_bytes"]), size_in_words(backup["wanted_bytes"])
    return f"one is being made ({sent} of {wanted})"


def disk_warning(status: Status) -> list[str]:
    """What the loss of one disk would take, and what to do about it: two lines, or none."""
    backup = status.get("backup") or {}
    is_same_disk = backup.get("is_same_disk")
    if backup.get("is_same_bucket"):
        return [
            "the backup is in the same bucket as the only copy of older files",
            "run cv offsite set for another store",
        ]
    if not status.get("is_on_one_disk"):
        moved = ["the backup is on a disk of the cluster", "run cv offsite set DIR for another place"]
        return moved if is_same_disk else []
    more = "cv add-disk DIR for a second disk, or cv add-node for another machine"
    is_elsewhere = backup.get("is_set_up") and not is_same_disk
    return [
        f"all copies of your files{', and the backup,' if is_same_disk else ''} are on one disk",
        f"run {more}" if is_elsewhere else f"run cv offsite set DIR for a backup elsewhere, {more}",
    ]
