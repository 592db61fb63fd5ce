"""Tells the user which shares and links a restore or an undo has ended."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress

from cloudverge_cli.commands.paths import Located, wish_for
from cloudverge_cli.commands.tables import say
from cloudverge_client.account.answers import Grant
from cloudverge_client.account.choice import Wish
from cloudverge_client.account.client import run
from cloudverge_client.account.serverapi import People
from cloudverge_mount.process.runningmounts import MountRecord
from cloudverge_protocol.errors import CloudVergeError


@contextmanager
def telling_ended_rights(
    mount: MountRecord, why: str = "the restore has replaced its file with another one"
) -> Iterator[None]:
    """Also after an error, because an incomplete restore has replaced files, too."""
    working = {each.id for each in _rights_to_files(mount) if not each.deleted}
    try:
        yield
    except CloudVergeError:
        _tell(mount, working, why)
        raise
    _tell(mount, working, why)


def _tell(mount: MountRecord, working: set[int], why: str) -> None:
    for each in _rights_to_files(mount) if working else ():
        if each.deleted and each.id in working:
            what = (
                f"link {each.id} to {each.path}"
                if each.kind == "link"
                else f"share of {each.path} with {each.to}"
            )
            say(f"the {what} has ended, because {why}")


def _rights_to_files(mount: MountRecord) -> list[Grant]:
    """Those that the user has given, and for an owner of the space those of all members."""
    found: list[Grant] = []

    async def read(people: People) -> None:
        found.extend(await people.grants())

    if mount.grant is None:  # guests and machines give no rights
        with suppress(CloudVergeError):  # a restore must work while auth is away
            run(wish_for(Located("", "", mount=mount), Wish()), read)
    return [each for each in found if each.kind in ("link", "file") and mount.space_id == each.space]
