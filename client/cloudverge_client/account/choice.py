"""Selects the account for a command, from its options and the profiles of the user. Pure.

In this order: the cluster folder in the options; the profile for the server or user in the options; the current
profile; the cluster of this machine.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from cloudverge_client.account.credentials import Credentials
from cloudverge_protocol import typed
from cloudverge_protocol.errors import Code, Refused


@dataclass(frozen=True)
class Wish:
    """The options of a command that select an account; empty if not given."""

    server: str = ""
    cluster: Path | None = None
    user: str = ""

    def __post_init__(self) -> None:
        object.__setattr__(self, "user", typed.user_of(self.user))


@dataclass(frozen=True)
class Choice:
    """An account: of a server, or of the cluster in ``folder`` on this machine. ``profile``: set if it is signed in."""

    server: str = ""
    folder: Path | None = None
    user: str = ""
    profile: Credentials | None = None


def choose(
    wish: Wish, profiles: Sequence[Credentials], current: Credentials | None, default_folder: Path
) -> Choice:
    """The selected account. Raises Refused if several match."""
    if wish.cluster is not None:
        here = [each for each in profiles if each.folder == str(wish.cluster) and each.user == wish.user]
        return _of(here[0]) if here else Choice(folder=wish.cluster, user=wish.user)
    if wish.server:
        server = same_form(wish.server)
        there = [each for each in profiles if each.server == server and wish.user in ("", each.user)]
        found = _the_one(
            there, current, f"several users are signed in at {server}: choose one with --user NAME"
        )
        return _of(found) if found else Choice(server=server, user=wish.user)
    if wish.user:
        named = [each for each in profiles if each.user == wish.user and (each.server or each.folder)]
        found = _the_one(
            named, current, f"{wish.user} is signed in at several servers: choose one with --server URL"
        )
        return _of(found) if found else Choice(folder=default_folder, user=wish.user)
    if current is not None and (current.server or current.folder):
        return _of(current)
    return Choice(folder=default_folder)


def same_form(url: str) -> str:
    """The normal form of a server's URL, to store and to compare."""
    return typed.address_of(url)


def _of(profile: Credentials) -> Choice:
    folder = Path(profile.folder) if profile.folder else None
    return Choice(profile.server, folder, profile.user, profile)


def _the_one(found: Sequence[Credentials], current: Credentials | None, otherwise: str) -> Credentials | None:
    if len(found) > 1 and current in found:
        return current
    if len(found) > 1:
        raise Refused(Code.INVALID, otherwise)
    return found[0] if found else None
