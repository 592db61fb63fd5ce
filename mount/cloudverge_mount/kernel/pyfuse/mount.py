"""A mount through pyfuse3. One per process, because pyfuse3 keeps its state in globals."""

from pathlib import Path
from typing import Final

import pyfuse3
import trio

from cloudverge_client.operations.filesystem import FileSystem
from cloudverge_mount.kernel.mount import KernelMount
from cloudverge_mount.kernel.pyfuse.handlers import PyfuseHandlers
from cloudverge_protocol.errors import Code, Refused

IDLE_WORKERS_MAX: Final = 4
WORKERS_MAX: Final = 1000  # each serves one caller, which may have to wait


class PyfuseMount(KernelMount):
    """See ``KernelMount``."""

    binding = "pyfuse3"

    def __init__(self, files: FileSystem, mountpoint: Path, options: set[str], timeout_s: float) -> None:
        super().__init__(mountpoint, options)
        self._handlers = PyfuseHandlers(files, timeout_s, self.lasting, lambda call: self._progress(call))

    def _attach(self) -> None:
        try:
            pyfuse3.init(self._handlers, str(self._mountpoint), self._options)
        except RuntimeError as error:
            raise Refused(Code.NOT_PERMITTED, f"{self._mountpoint} cannot be mounted: {error}") from None

    async def serve(self) -> None:
        """See ``KernelMount``."""
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._handlers.follow_progress)
                await pyfuse3.main(min_tasks=IDLE_WORKERS_MAX, max_tasks=WORKERS_MAX)
                nursery.cancel_scope.cancel()
        finally:
            self.ended = True

    def _refuse_all(self) -> None:
        """See ``KernelMount``."""
        self._handlers.revoke()

    def invalidate_inode(self, ino: int) -> None:
        """See ``KernelMount``."""
        pyfuse3.invalidate_inode(ino)

    def invalidate_entry(self, parent: int, name: bytes) -> None:
        """See ``KernelMount``."""
        pyfuse3.invalidate_entry(parent, name)

    def _terminate(self) -> None:
        pyfuse3.terminate()

    def _detach(self, *, unmount: bool) -> None:
        pyfuse3.close(unmount=unmount)
