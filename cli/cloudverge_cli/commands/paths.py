"""Resolves a PATH argument: a path in one of the user's mounts, or SPACE:PATH without a mount.

For a path in a mount, the commands use the account of that mount. The metaserver knows only committed changes, so the
mount is synced first.
"""

import contextlib
import os
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from cloudverge_cli.commands.inmount import mount_with, not_mounted, through_link
from cloudverge_cli.commands.terminal import show
from cloudverge_client.account.answers import Step, Thing
from cloudverge_client.account.authserver import Ticket
from cloudverge_client.account.choice import Wish
from cloudverge_client.account.serverapi import People
from cloudverge_mount.process.controlclient import ask
from cloudverge_mount.process.runningmounts import MountRecord, all_mounts
from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.ids import ROOT_INODE


@dataclass(frozen=True)
class Located:
    """A path below the root of a space, or of a grant; in ``mount``, if it is in one."""

    space: str
    path: str
    grant: int | None = None
    mount: MountRecord | None = None


@dataclass(frozen=True)
class Found:
    """A path that the metaserver knows."""

    located: Located
    ticket: Ticket
    thing: Thing

    @property
    def chain(self) -> tuple[int, ...]:
        """The inodes from the root to this one."""
        return tuple(step.ino for step in self.thing.chain)

    @property
    def path(self) -> str:
        """The path from the root; the root is "/"."""
        return self.located.path or "/"

    @property
    def space(self) -> int:
        """The number of the space."""
        return self.ticket.space


def locate(
    text: str, mounts: Sequence[MountRecord], exists: Callable[[str], bool] = os.path.lexists
) -> Located:
    """The path that ``text`` names; raises Refused. A colon may also be part of an existing name."""
    absolute = through_link(Path(text), mounts)
    mount = mount_with(absolute, mounts)
    space, colon, below = text.partition(":")
    named = bool(colon and space) and "/" not in space
    if mount is not None and (not named or exists(text)):
        path = str(absolute.relative_to(mount.mountpoint))
        named_by = str(mount.space_id or ("" if mount.share_of else mount.space))
        return Located(named_by, "" if path == "." else path, mount.grant, mount)
    if named:
        return Located(space, "/".join(part for part in below.split("/") if part))
    raise not_mounted(text, "; without a mount, write SPACE:PATH")


def wish_for(located: Located, said: Wish) -> Wish:
    """The account to use: as the options say, else that of the mount. Raises Refused for a machine's mount."""
    mount = located.mount
    if mount is None or said != Wish():
        return said
    if mount.machine:
        raise Refused(
            Code.NOT_PERMITTED,
            f"{mount.mountpoint} is mounted with a machine token, not with an account",
        )
    if mount.server_url:
        return Wish(server=mount.server_url, user=mount.user)
    return Wish(cluster=Path(mount.cluster_folder), user=mount.profile_user)


def locate_here(text: str) -> Located:
    """``locate`` with the current mounts. It also sends the changes that the mount has not sent yet."""
    located = locate(text, all_mounts())
    if located.mount is not None:
        show(ask(located.mount, "sync"))
    return located


async def find(people: People, located: Located, *, departed: bool = False) -> Found:
    """Ask the metaserver for a path; ``departed``: also a deleted or old one. Raises Refused(NOT_FOUND)."""
    wanted: int | str = located.space
    if located.grant is None:
        wanted = (await people.space(located.space)).id
    ticket = await people.ticket(wanted, located.grant)
    try:
        return Found(located, ticket, await people.thing(ticket, located.path))
    except Refused as error:
        if error.code != Code.NOT_FOUND:
            raise
        if not located.path:  # a space that was never mounted has rights, but no root folder
            return Found(located, ticket, Thing(ROOT_INODE, "folder", [Step(ROOT_INODE)]))
        if departed:
            with contextlib.suppress(Refused):
                return Found(located, ticket, await people.thing(ticket, located.path, departed=True))
        where = ticket.label or located.space
        raise Refused(Code.NOT_FOUND, f"there is no file or folder {located.path} in {where}") from None


def refuse_in_grant(located: Located) -> None:
    """The receiver of a grant may not share it, nor see the rights on it."""
    if located.grant is not None:
        raise Refused(
            Code.NOT_PERMITTED,
            f"another user shared this with you (grant {located.grant}): only an owner of its space can do this",
        )
