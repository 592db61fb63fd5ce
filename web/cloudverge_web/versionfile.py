"""Keeps the versions of folders in a device's cache folder, so that its app need not list all folders after a pause.

The file has numbers, and no names. If it is old, more of the oplog is read. If it is missing or damaged, all folders
get new ETags. So they do if the machine stops while the space is open: an app may have listed changes that are lost.
"""

import secrets
from contextlib import suppress
from hashlib import blake2b
from pathlib import Path
from typing import Final

import msgspec
import structlog
import trio

from cloudverge_client.api.treeversions import Checkpoint, TreeVersions
from cloudverge_host.files import write_atomically
from cloudverge_host.processes import boot_id

NAME: Final = "folder-versions"
SAVE_EVERY_S: Final = 30.0  # an app that asks all the time keeps its space open until the server is killed
DIGEST_BYTES: Final = 16

_log = structlog.get_logger()


class VersionFile:
    """The file in one cache folder. ``scope`` is part of the checksum, so a file with another one is not used."""

    def __init__(self, folder: Path, scope: str) -> None:
        self._path = folder / NAME
        self._closed, self._open = f"{scope} closed", f"{scope} {boot_id() or secrets.token_hex()}"
        self._saved: Checkpoint | None = None
        self._has_failed = False

    async def load(self, versions: TreeVersions) -> None:
        """Let new versions continue the stored ones, if these can be used."""
        self._saved = await trio.to_thread.run_sync(self._take)
        if self._saved is not None:
            versions.continue_from(self._saved)

    async def keep(self, versions: TreeVersions, end: trio.Event) -> None:
        """Save the versions from time to time, and when ``end`` is set. Then it returns."""
        while True:
            with trio.move_on_after(SAVE_EVERY_S):
                await end.wait()
            if end.is_set():
                break
            await self.save(versions)
        if (last := versions.checkpoint() or self._saved) is not None:
            await self._store(last, self._closed)

    async def save(self, versions: TreeVersions) -> None:
        """If the disk is full, the earlier file stays, and is still right."""
        if (now := versions.checkpoint()) is not None and now != self._saved:
            await self._store(now, self._open)

    async def _store(self, now: Checkpoint, scope: str) -> None:
        try:
            await trio.to_thread.run_sync(self._write, now, scope)
            self._saved, self._has_failed = now, False
        except OSError as error:
            if not self._has_failed:
                _log.warning(
                    "the ETags of folders cannot be saved, so an app may list all folders again",
                    path=str(self._path),
                    reason=error.strerror,
                )
            self._has_failed = True

    async def delete(self) -> None:
        """The right to the space has ended."""
        with suppress(OSError):  # it also goes with its cache folder
            await trio.Path(self._path).unlink()

    def _take(self) -> Checkpoint | None:
        """The stored checkpoint. From now on, it is valid only until the machine stops."""
        with suppress(OSError, msgspec.DecodeError):
            stored = self._path.read_bytes()
            digest, body = stored[:DIGEST_BYTES], stored[DIGEST_BYTES:]
            if digest == _digest(self._closed, body):
                write_atomically(self._path, _digest(self._open, body) + body)
            elif digest != _digest(self._open, body):
                return None
            return msgspec.msgpack.decode(body, type=Checkpoint)
        return None

    def _write(self, checkpoint: Checkpoint, scope: str) -> None:
        body = msgspec.msgpack.encode(checkpoint)
        write_atomically(self._path, _digest(scope, body) + body)


def _digest(scope: str, body: bytes) -> bytes:
    return blake2b(f"{scope}\0".encode() + body, digest_size=DIGEST_BYTES).digest()
