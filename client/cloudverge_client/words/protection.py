"""What protects the files from the loss of a disk, in words for ``cv status``, ``cvmount`` and the web page. Pure.

It reads the keys ``backup`` and ``is_on_one_disk`` of the metaserver's answers. A mount that has not reached the
metaserver has neither, and then there is nothing to say.
"""

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from cloudverge_client.words.pendingwork import size_in_words
from cloudverge_protocol.translation import _, ngettext

DAY_S: Final = 86_400
TOO_OLD_S: Final = 2 * DAY_S  # as in the alert CompleteBackupTooOld

Status = Mapping[str, Any]


class BackupState(NamedTuple):
    """The state of the off-site backups in words.

    ``is_problem`` says that backups are set up, but do not work. Having no backups is not a problem in this sense, but
    the administrator's choice.
    """

    text: str
    is_problem: bool = False


def backup_state(status: Status) -> BackupState:
    """The age of the last complete backup, and what to do if something is wrong."""
    backup = status.get("backup")
    if not backup:
        return BackupState("")
    if not backup["is_set_up"]:
        return BackupState(_("there is no complete backup: cv offsite set DIR on the server sets one up"))
    age_s, last = backup["age_s"], _last(backup)
    if backup["is_paused"]:
        resume = _("to resume them, run cv offsite set --take-over on the server")
        return BackupState(
            _(
                "backups are paused since the cluster was restored, and %(last)s: %(resume)s",
                last=last,
                resume=resume,
            ),
            True,
        )
    facts = f"{last}; {_progress(backup)}" if backup["is_running"] else last
    if backup["is_failing"]:
        return BackupState(
            _("the last backup failed, and %(facts)s: see cv offsite list on the server", facts=facts), True
        )
    if (backup["set_up_for_s"] if age_s is None else age_s) > TOO_OLD_S:
        return BackupState(_("%(facts)s: see cv offsite list on the server", facts=facts), True)
    if age_s is None and not backup["is_running"]:
        return BackupState(_("%(last)s: cv offsite run on the server makes one now", last=last))
    return BackupState(facts)


def _last(backup: Status) -> str:
    if backup["age_s"] is None:
        return _("there is no complete backup yet")
    age = _age(backup["age_s"])
    if backup["is_same_disk"]:
        return _("the last complete backup is %(age)s old (on a disk of the cluster)", age=age)
    return _("the last complete backup is %(age)s old", age=age)


def _age(age_s: float) -> str:
    if age_s >= TOO_OLD_S:
        return ngettext("%(num)s day", "%(num)s days", int(age_s // DAY_S))
    if age_s >= 3600:
        return ngettext("%(num)s hour", "%(num)s hours", int(age_s // 3600))
    return (
        ngettext("%(num)s minute", "%(num)s minutes", int(age_s // 60))
        if age_s >= 60
        else _("less than a minute")
    )


def _progress(backup: Status) -> str:
    if not backup["wanted_bytes"]:  # the backup run has not yet counted the bytes to send
        return _("one is being made")
    sent, wanted = size_in_words(backup["sent_bytes"]), size_in_words(backup["wanted_bytes"])
    return _("one is being made (%(sent)s of %(wanted)s)", sent=sent, wanted=wanted)


def disk_warning(status: Status) -> list[str]:
    """Two lines on what the failure of one disk would destroy, and what to do about it. Empty if there is no risk."""
    backup = status.get("backup") or {}
    is_same_disk = backup.get("is_same_disk")
    if backup.get("is_same_bucket"):
        return [
            _("the backup is in the same bucket as the only copy of older files"),
            _("run cv offsite set TARGET for another store"),
        ]
    if not status.get("is_on_one_disk"):
        moved = [_("the backup is on a disk of the cluster"), _("run cv offsite set DIR for another place")]
        return moved if is_same_disk else []
    more = _("cv add-disk DIR for a second disk, or cv add-node for another machine")
    is_elsewhere = backup.get("is_set_up") and not is_same_disk
    return [
        _("all copies of your files, and the backup, are on one disk")
        if is_same_disk
        else _("all copies of your files are on one disk"),
        _("run %(more)s", more=more)
        if is_elsewhere
        else _("run cv offsite set DIR for a backup elsewhere, %(more)s", more=more),
    ]
