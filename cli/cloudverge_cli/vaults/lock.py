"""The right to write to a vault: a ``flock`` in the mount, and the *writer's file*, whose name tells who writes.

The ``flock`` alone is not enough. For example, Ann's laptop has the vault open, and loses the network. Bob's desktop
gets the lock, changes report.odt, and closes the vault. When the laptop is back, its ``flock`` succeeds again. But its
gocryptfs would write with what it remembers of open files, which damages them. Besides, a mount that reaches no server
grants a ``flock`` by itself.

So each writer replaces the writer's file by an empty one with a new, random name. The laptop sees that its own file is
gone, and knows that it has lost the vault. A check has one of four results (``Hold``):

- HELD: this device has the ``flock``, and the writer's file is unchanged.
- OFFLINE: no other writer is known, but the servers cannot be asked.
- UNSURE: the check has failed, and may succeed later.
- LOST: another device has opened the vault for writing, or the vault was moved or deleted.

Changes that an earlier writer uploads late do not touch the writer's file. ``keeper`` asks the mount about those.
"""

import errno
import os
import secrets
from collections.abc import Callable
from contextlib import suppress
from enum import Enum, auto
from pathlib import Path
from typing import Final, NamedTuple

from cloudverge_host import locks
from cloudverge_protocol.errors import CloudVergeError
from cloudverge_protocol.vaultlayout import LOCK, WRITER

NAME_CHARS_MAX: Final = 50  # so that the name of the writer's file fits in any encoding
_GONE: Final = (errno.ENOENT, errno.ENOTDIR, errno.ESTALE, errno.ENOTCONN)


class Hold(Enum):
    """What is known about the right to write."""

    HELD = auto()
    OFFLINE = auto()
    UNSURE = auto()
    LOST = auto()


class Finding(NamedTuple):
    """The result of a check of the lock. ``reason`` is shown to the user."""

    hold: Hold
    reason: str = ""


OFFLINE: Final = Finding(Hold.OFFLINE, "this device is offline, so another one may write")


class VaultLock:
    """Takes, checks and releases the right to write to one vault. Each call can block.

    ``is_offline`` asks the mount, and raises CloudVergeError if it does not answer.
    """

    def __init__(self, vault: Path, writer: str, is_offline: Callable[[], bool]) -> None:
        self._vault, self._is_offline = vault, is_offline
        self._name = f"{WRITER}{writer.replace('/', '_')[:NAME_CHARS_MAX]} {secrets.token_hex(4)}"
        self._fd = -1
        self._expected: list[str] = []

    def take(self, *, offline: bool) -> str:
        """Try to take the right to write; returns "" on success, else why the vault may only be read.

        ``offline``: the user has allowed writing while this device is offline.
        """
        is_offline = self._is_offline()
        if is_offline and not offline:
            return OFFLINE.reason
        try:
            self._fd = os.open(self._vault / LOCK, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o666)
            # Offline, skip the flock: it would wait for the metaserver, or be granted without excluding other devices.
            if not is_offline and not locks.acquire(self._fd):
                return f"{self._writer()} has it open for writing"
        except OSError as error:
            if error.errno not in (errno.EROFS, errno.EACCES, errno.EPERM):
                raise
            return "you may not change it through this mount"
        if not offline and self._is_offline():
            self.release()
            return OFFLINE.reason
        self._sign()
        return ""

    def _sign(self) -> None:
        earlier = self._writer_files()
        try:
            (self._vault / self._name).touch()
        except OSError as error:
            # On a full space, go on without the writer's file, so that the user can delete files in the vault.
            if error.errno not in (errno.EDQUOT, errno.ENOSPC):
                raise
        for name in earlier:
            (self._vault / name).unlink(missing_ok=True)
        self._expected = self._writer_files()

    def check(self) -> Finding:
        """Whether this device is still the only writer since ``take``."""
        try:
            is_offline = self._is_offline()
            is_taken = not is_offline and not locks.acquire(self._fd)
            if not os.path.samestat(os.fstat(self._fd), (self._vault / LOCK).stat()):
                return Finding(Hold.LOST, "it was moved or replaced")
            if is_taken or self._writer_files() != self._expected:
                return Finding(Hold.LOST, f"{self._writer()} has opened it for writing")
        except OSError as error:
            if error.errno in _GONE:
                return Finding(Hold.LOST, "it was moved or deleted, or its mount has ended")
            return Finding(Hold.UNSURE, f"its lock cannot be confirmed ({error.strerror})")
        except CloudVergeError as error:
            return Finding(Hold.UNSURE, error.message)
        return OFFLINE if is_offline else Finding(Hold.HELD)

    def release(self) -> None:
        """Release the ``flock`` now. Merely closing the file would release it only some time later."""
        with suppress(OSError, ValueError):
            locks.release(self._fd)

    def _writer_files(self) -> list[str]:
        return sorted(name for name in os.listdir(self._vault) if name.startswith(WRITER))

    def _writer(self) -> str:
        with suppress(OSError):
            for name in self._writer_files():
                if name != self._name:
                    return name.removeprefix(WRITER).rpartition(" ")[0]
        return "another device"
