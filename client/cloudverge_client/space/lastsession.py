"""The file ``offline.json``: what a mount knew when its session was opened last, so that it can start without servers.

An offline start numbers its entries with the spare incarnation in this file. Each opening of the session replaces that
spare durably, before anything is sent. So no entry of the stored spare has ever left this device, and any number of
offline starts can continue it.
"""

import contextlib
import hashlib
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from cloudverge_client.account.authserver import Ticket
from cloudverge_client.account.choice import same_form
from cloudverge_client.account.target import Target
from cloudverge_client.space.cachefolder import Home
from cloudverge_host.files import sync_path, write_atomically
from cloudverge_protocol import jsontext
from cloudverge_protocol.messages import SessionReply

LAST_SESSION: Final = "offline.json"
NAMES_MAX: Final = 16


class LastSession(msgspec.Struct, frozen=True):
    """The contents of the file.

    ``names`` has the hash (``name_of``) of each combination of server, user and space that was mounted with this
    folder. ``is_barred`` says that the right to the space or the sign-in has ended, which forbids offline starts.
    """

    names: tuple[str, ...]
    cluster: str
    history: str
    account: str
    ticket: Ticket
    reply: SessionReply
    opened_at_s: float
    free_bytes: int = 0
    is_spare_used: bool = False
    is_barred: bool = False

    @property
    def home(self) -> Home:
        """The owner of the folder."""
        return Home(self.cluster, self.ticket.space, self.account, self.ticket.grant or None)

    def allows_start(self, now_s: float) -> bool:
        """Whether the user has the right to the space, as far as this device knows."""
        return not self.is_barred and not 0 < self.ticket.until_s <= now_s

    def spare_in(self, history: str, session: int) -> int:
        """The spare incarnation if it belongs to this session and database history, else 0."""
        is_same = (history, session) == (self.history, self.reply.session)
        return self.reply.spare.incarnation if is_same and self.reply.spare else 0


def name_of(target: Target) -> str:
    """A hash of the server, user and space that the user asked to mount. It needs no server, and reveals no token."""
    place = same_form(target.server_url) if target.server_url else str(target.cluster_folder)
    parts = (
        place,
        target.user,
        target.machine_token,
        "" if target.grant else target.space,
        target.grant or 0,
    )
    return hashlib.sha256(jsontext.encode(parts)).hexdigest()


def load(folder: Path) -> LastSession | None:
    """Read the file. None if it is missing or damaged."""
    try:
        return jsontext.decode((folder / LAST_SESSION).read_bytes(), LastSession)
    except OSError, msgspec.DecodeError:
        return None


def store(folder: Path, last: LastSession) -> None:
    """Replace the file. Raises OSError, and then leaves the earlier file."""
    write_atomically(folder / LAST_SESSION, jsontext.encode(last))


def supersede(folder: Path, last: LastSession) -> None:
    """Like ``store``, for a change that makes the earlier file wrong. On a full disk, that file is removed.

    Raises OSError if the earlier file is still there.
    """
    try:
        store(folder, last)
    except OSError:
        with contextlib.suppress(FileNotFoundError):
            (folder / LAST_SESSION).unlink()
            sync_path(folder)
        with contextlib.suppress(OSError):  # the space that the earlier file has freed can be enough
            store(folder, last)


def bar(folder: Path) -> None:
    """Let no mount start from this folder without the servers."""
    if (last := load(folder)) is not None and not last.is_barred:
        with contextlib.suppress(OSError):
            supersede(folder, replace(last, is_barred=True))


def find(target: Target, folders: Iterable[Path]) -> LastSession | None:
    """The session that ``target`` has opened last in one of these folders, if it may start without the servers."""
    name = name_of(target)
    found = [last for folder in folders if (last := load(folder)) is not None and name in last.names]
    newest = max(found, key=lambda last: last.opened_at_s, default=None)
    return newest if newest is not None and newest.allows_start(time.time()) else None


def with_names(last: LastSession | None, names: Iterable[str]) -> tuple[str, ...]:
    """The names to store next: these ``names``, followed by those of ``last``."""
    return tuple(dict.fromkeys((*names, *(last.names if last else ()))))[:NAMES_MAX]
