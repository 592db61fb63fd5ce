"""The cache folder: all files that a mount stores on this machine. Only one process uses it at a time.

It has the only copy of unsent changes. So without --cache-dir it is in the user's state folder, and only ``blocks``,
the downloaded contents, is in the user's cache folder, which may be deleted (``statefolders``).

``cache-id`` names the session to the metaserver, so that a new mount with the same folder takes over its own lease. The
lock is a flock, which ends with the process in any case. The file ``home`` ties the folder to one user and one space or
grant of one cluster: a journal must never be sent to another space, or under another user's name.
"""

import os
import secrets
from pathlib import Path
from typing import Final, NamedTuple

from cloudverge_host import strictpath
from cloudverge_host.files import write_atomically
from cloudverge_host.locks import take_lock
from cloudverge_protocol.errors import Code, Refused, file_error

CACHE_ID_BYTES: Final = 16


class Home(NamedTuple):
    """The owner of a cache folder: one user with one space, or with one grant.

    ``user`` is the user's name. It has a suffix with "~" if a deleted user had that name before.
    """

    cluster: str
    space: int
    user: str
    grant: int | None = None

    def __str__(self) -> str:
        return f"{self.cluster} {self.space} {self.user} {self.grant or 'whole'}"

    @property
    def is_later_account(self) -> bool:
        """Whether a deleted user had this name before.

        Cache folders of earlier releases do not record their user, so such a folder may then belong to the deleted one.
        """
        return "~" in self.user

    def may_own(self, kept: str) -> bool:
        """Whether a folder with this text in ``home`` is new, ours, or from a version that did not store the user."""
        return kept in ("", f"{self}\n") or (
            kept == f"{self.cluster} {self.space}\n" and not self.is_later_account
        )


def folder_names(home: Home, *, owned: bool) -> list[str]:
    """The default name of the folder. For the owner of a space, the name that earlier releases used follows."""
    before = f"{home.cluster[:16]}-{home.space}"
    given = f"-grant{home.grant}" if home.grant else ""
    return [
        f"{before}-{home.user}{given}",
        *([before] if owned and not given and not home.is_later_account else []),
    ]


class CacheFolder:
    """An existing, empty or new folder. Call ``lock`` first."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.blocks = path / "blocks"
        self._lock_fd = -1

    def lock(self) -> bool:
        """Reserve the folder for this process. Returns False if another process uses it."""
        try:
            self.path.mkdir(mode=0o700, parents=True, exist_ok=True)
            fd = take_lock(self.path / "lock")
        except OSError as error:
            raise file_error(error, f"cannot use the cache folder {self.path}") from None
        if fd is None:
            return False
        self._lock_fd = fd
        return True

    def unlock(self) -> None:
        """Let other processes use the folder."""
        if self._lock_fd >= 0:
            os.close(self._lock_fd)
            self._lock_fd = -1

    def cache_id(self) -> bytes:
        """The id of the folder. The first call creates it."""
        path = self.path / "cache-id"
        known = path.read_bytes() if strictpath.exists(path) else b""
        if len(known) == CACHE_ID_BYTES:
            return known
        made = secrets.token_bytes(CACHE_ID_BYTES)
        write_atomically(path, made)
        return made

    def belong_to(self, home: Home) -> None:
        """Store the owner of this cache. Raises Refused if the folder has another owner."""
        path = self.path / "home"
        kept = path.read_text(errors="replace") if strictpath.exists(path) else ""
        if not home.may_own(kept):
            raise Refused(
                Code.INVALID,
                f"{self.path} belongs to another space or user: choose another folder with --cache-dir"
                + _about_own_space(kept, home),
            )
        if kept != f"{home}\n":
            write_atomically(path, f"{home}\n".encode())


def _about_own_space(kept: str, home: Home) -> str:
    """Advice for a user whose folder belongs to another space of the same account; otherwise empty.

    That happens if a deleted user is restored after their files were handed over: they get a new personal space.
    """
    match kept.split():
        case [home.cluster, space, home.user, "whole"] if not home.grant:
            return (
                f". You used this one for space {space}, and are now mounting space {home.space}. Keep it, because "
                f"it may have unsent changes: mounting it with --space {space} sends them. If your files were "
                "handed over, first ask their new owner to make you an editor. Also look into its subfolder "
                "recovery, where a mount without access saves its changes instead"
            )
    return ""
