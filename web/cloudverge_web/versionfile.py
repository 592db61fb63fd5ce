"""Keeps the versions of folders in a device's cache folder, so that its app need not list all folders after a pause.

The file has numbers, and no names. If it is old, more of the oplog is read. If it is missing or damaged, all folders
get new ETags.
"""

from contextlib import suppress
from hashlib import blake2b
from pathlib import Path
from typing import Final

import msgspec
import structlog
import trio

from cloudverge_client.api.treeversions import Checkpoint, TreeVersions
from cloudverge_host.files import write_atomically

NAME: Final = "folder-versions"
SAVE_EVERY_S: Final = 30.0  # an app that asks all the time keeps its space open until the server is killed
DIGEST_BYTES: Final = 16

_log = structlog.get_logger()


class VersionFile:
    """The file in one cache folder. ``scope`` is part of the checksum, so a file with another one is not used."""

    def __init__(self, folder: Path, scope: str) -> None:
        self._path, self._scope = folder / NAME, scope
        self._saved: Checkpoint | None = None
        self._has_failed = False

    async def load(self, versions: TreeVersions) -> None:
        """Let new versions continue the stored ones, if these can be used."""
        if (last := await trio.to_thread.run_sync(self._read)) is not None:
            versions.continue_from(last)

    async def keep(self, versions: TreeVersions, end: trio.Event) -> None:
        """Save the versions from time to time, and when ``end`` is set. Then it returns."""
        is_last = False
        while not is_last:
            with trio.move_on_after(SAVE_EVERY_S):
                await end.wait()
            is_last = end.is_set()
            await self.save(versions)

    async def save(self, versions: TreeVersions) -> None:
        """If the disk is full, the earlier file stays, and is still right."""
        if (now := versions.checkpoint()) is None or now == self._saved:
            return
        try:
            await trio.to_thread.run_sync(self._write, now)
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

    def _digest(self, body: bytes) -> bytes:
        return blake2b(f"{self._scope}\0".encode() + body, digest_size=DIGEST_BYTES).digest()

    def _read(self) -> Checkpoint | None:
        with suppress(OSError, msgspec.DecodeError):
            stored = self._path.read_bytes()
            if stored[:DIGEST_BYTES] == self._digest(body := stored[DIGEST_BYTES:]):
                return msgspec.msgpack.decode(body, type=Checkpoint)
        return None

    def _write(self, checkpoint: Checkpoint) -> None:
        body = msgspec.msgpack.encode(checkpoint)
        write_atomically(self._path, self._digest(body) + body)
