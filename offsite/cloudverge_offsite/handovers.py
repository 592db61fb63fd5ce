"""Protects the files that were handed over after a backup, and says how to hand them over again. Pure.

In a *handover*, an administrator deletes Ann's account and gives her files to Bob (``--transfer-to``). A restore does
not repeat that, because it gives nobody a new right, and the backup may lack Bob's account. So the files are Ann's
again. The backup may be from between her deletion and the handover. Then this module undoes the deletion, which would
otherwise soon remove the files for good.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from cloudverge_offsite.revocations import ACCOUNTS, Step, Witness
from cloudverge_offsite.rights import Rights, Row

_KEEP_USER: Final = "update users set deleted_at = null, purge_from = null, deleted_name = null where id = $1"
# The user's invitations were only paused by the deletion. Without it, they could work again.
_END_INVITES: Final = (
    "update invites set revoked_at = now() where made_by = $1 and used_at is null and revoked_at is null"
)
_KEEP_SPACE: Final = "update spaces set deleted_at = null, purge_from = null where id = $1"
_KEEP_GRANTS: Final = (
    "update grants set ended_at = null, end_reason = null where space_id = $1 and end_reason = 'space'"
)


def handover_steps(restored: Rights, witnesses: Sequence[Witness]) -> Iterator[Step]:
    """The changes to the restored database, and the advice for the operator.

    ``witnesses`` are other copies of the database, which may show later handovers. Apply these steps before those of
    ``Revocations``: they revive grants, and ``Revocations`` must be able to end these again.
    """
    users = restored.by_id("users")
    newest_first = sorted(witnesses, key=lambda each: each.rights.changed_at, reverse=True)
    for space in restored.tables["auth.spaces"]:
        if space["kind"] != "personal" or space["purged_at"]:
            continue
        user = users[space["owner_id"]]
        knowing = [each for each in newest_first if space["id"] in each.rows["spaces"]]
        handed = next((each for each in knowing if user["id"] in each.leavers), None)
        later = next(
            (each.rows["spaces"][space["id"]] for each in knowing if each.continues(space["id"])), space
        )
        if space["deleted_at"] and (handed or not later["deleted_at"]):
            yield _keeping(user, space)
        if handed:
            to = handed.rights.by_id("users")[handed.rows["spaces"][space["id"]]["owner_id"]]["name"]
            yield Step(
                f"NOT handed over again: the files of {user['name']} went to {to} since, and are back in the account "
                f"of {user['name']}. Run: cv admin user delete {user['name']} --transfer-to {to}"
            )


def _keeping(user: Row, space: Row) -> Step:
    """The step that cancels a user's deletion which is in the backup, and was undone later.

    Left in place, that deletion would remove the files within days.
    """
    return Step(
        f"kept the files of {user['name']}, whose deletion was undone since: the user is only disabled, "
        "and has no open invitations",
        [
            (_KEEP_USER, int(user["id"])),
            (_END_INVITES, int(user["id"])),
            (_KEEP_SPACE, int(space["id"])),
            (_KEEP_GRANTS, int(space["id"])),
        ],
        (ACCOUNTS, "user.restore", user["name"]),
    )
