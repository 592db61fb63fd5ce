"""Gives a share or a link back to an item whose deletion was undone, on the page or in a file manager.

A restored item has a new inode, and begins a new generation (I39), which its rights do not reach by themselves.
"""

from cloudverge_client.account.answers import Grant
from cloudverge_client.account.serverapi import Body, People
from cloudverge_client.words.units import seconds_of


def replacement(grant: Grant, ino: int, path: str) -> Body:
    """The request for an equal grant with another root, but no receiver. Auth refuses it after a revocation."""
    body: Body = {"space": grant.space, "path": path, "root": ino, "replaces": grant.id, "rw": grant.rw}
    return body | ({"until": int(seconds_of(grant.until) or 0)} if grant.until else {})


async def resume(people: People, grant: Grant, ino: int, path: str) -> bool:
    """Move a grant that the user has given. Returns False if that is impossible, as for a token with its secret.

    A link keeps its address. A share is made again, because the mounts of its guest cannot change their root.
    ``ino`` is the inode that the restore has made. Raises Refused if it is no copy of the file that was shared.
    """
    if grant.is_for_file:  # the servers find its item, because ``ino`` may be a backup by now
        await people.change_grant(grant.id, {"restored": ino})
        return True
    if grant.kind in ("link", "file"):
        await people.change_grant(grant.id, {"ino": ino})
        return True
    if grant.to_deleted:  # it cannot be made again, and a restore of its receiver would not revive it
        await people.revoke(grant.id)
        return False
    if not grant.to:
        return False
    await people.grant(
        replacement(grant, ino, path) | ({"team": grant.team} if grant.team else {"to": grant.to})
    )
    return True
