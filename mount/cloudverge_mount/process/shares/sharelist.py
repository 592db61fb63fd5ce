"""The names of a user's shares, in ``shares.json`` in the folder of the user's own space.

auth proposes the names, but forgets them when it is restored from a backup. Programs remember paths. So on this device
a share keeps its first name, and no other share ever gets it.
"""

import dataclasses
import itertools
import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from cloudverge_client.words.utf8names import cut
from cloudverge_host.files import write_atomically
from cloudverge_mount.process.config import MountConfig
from cloudverge_protocol import jsontext
from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.ids import NAME_MAX

SHARES: Final = "shares.json"
LIVE_MAX: Final = 500  # fusermount3 allows 1,000 mounts on a machine
ENDED_MAX: Final = 10_000
NAMED_MAX: Final = 20  # in a message


class Place(NamedTuple):
    """A space or a grant. The other number is 0."""

    space: int
    grant: int

    def config(self, own: MountConfig, mountpoint: Path) -> MountConfig:
        """As if it was mounted with --space or --grant, so that both use the same folder."""
        kernel = tuple(word for word in own.options.kernel if not word.startswith("fsname="))
        return dataclasses.replace(
            own,
            mountpoint=mountpoint,
            space=str(self.space or ""),
            grant=self.grant or None,
            options=own.options._replace(kernel=kernel),
        )


def place_of(space: int, grant: int | None) -> Place:
    """The place of a ticket or a mount, which name the space of a grant, too."""
    return Place(0, grant) if grant else Place(space, 0)


class Named(msgspec.Struct, frozen=True):
    """``name`` is a legal file name, as in Python. A share that has ended can come back."""

    place: Place
    name: str
    has_ended: bool = False


def proposals(places: Mapping[str, tuple[int, int]], own_space: int) -> dict[Place, str]:
    """The shares in ``Identity.places``. Of the names of a space, the last one is its name as a share. Pure."""
    return {Place(*place): name for name, place in places.items() if place[0] != own_space}


def settled(known: Sequence[Named], proposed: Mapping[Place, str], most: int = LIVE_MAX) -> list[Named]:
    """The list after auth has named the live shares. Beyond ``most``, only new ones are left out. Pure."""
    room = most - sum(not each.has_ended and each.place in proposed for each in known)
    found = []
    for each in known:
        returns = each.has_ended and each.place in proposed and room > 0
        room -= returns
        found.append(replace(each, has_ended=not returns and (each.has_ended or each.place not in proposed)))
    used, named = {each.name for each in known}, {each.place for each in known}
    for place in [place for place in proposed if place not in named][: max(0, room)]:
        found.append(Named(place, _free_name(proposed[place], used)))
        used.add(found[-1].name)
    forgotten = set([each for each in found if each.has_ended][:-ENDED_MAX])
    return [each for each in found if each not in forgotten]


def _free_name(wanted: str, used: set[str]) -> str:
    stem = wanted.encode(errors="replace").replace(b"/", b"_").replace(b"\0", b"_")
    stem = b"_" + stem if stem in (b"", b".", b"..") else stem
    endings = itertools.chain([b""], (b" %d" % number for number in itertools.count(2)))
    names = (os.fsdecode(cut(stem, NAME_MAX - len(ending)) + ending) for ending in endings)
    return next(name for name in names if name not in used)


def load(folder: Path) -> list[Named]:
    """Empty if the file is missing or damaged."""
    try:
        return jsontext.decode((folder / SHARES).read_bytes(), list[Named])
    except OSError, msgspec.DecodeError:
        return []


def store(folder: Path, names: Sequence[Named]) -> None:
    """Raises OSError."""
    write_atomically(folder / SHARES, jsontext.encode(list(names)))


def grant_called(wanted: str, names: Sequence[Named]) -> int:
    """The grant with this name. The giver in parentheses may be left out. Pure; raises Refused."""
    live = [each for each in names if not each.has_ended]
    grants = [each for each in live if each.place.grant]
    found = [each for each in grants if each.name == wanted]
    found = found or [each for each in grants if each.name.rpartition(" (")[0] == wanted]
    if len(found) == 1:
        return found[0].place.grant
    listed = ", ".join(repr(each.name) for each in (found or grants)[:NAMED_MAX])
    listed += ", and others that cv grants lists" * (len(found or grants) > NAMED_MAX)
    if found:
        raise Refused(Code.INVALID, f"several shared folders are called {wanted!r}: write one of {listed}")
    if any(wanted in (each.name, each.name.rpartition(" (")[0]) for each in live):
        raise Refused(Code.NOT_FOUND, f"{wanted!r} is a space: mount it with --space")
    known = f"you have {listed}" if grants else "cv grants lists them"
    raise Refused(Code.NOT_FOUND, f"no folder called {wanted!r} is shared with you: {known}")
