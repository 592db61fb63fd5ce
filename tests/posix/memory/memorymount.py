"""Starts ``serve.py``, a mount of files in memory, as a separate process."""

import json
import os
import subprocess
import sys
from pathlib import Path

SERVE = Path(__file__).with_name("serve.py")
REQUEST_TIMEOUT_S = 1.0
UNMOUNT = ["umount"] if os.getuid() == 0 else ["fusermount3", "-u"]
IN_PLACE_OF = {  # pyfuse3 operation -> the operation that the direct binding calls instead
    "opendir": "listdir",
    "readdir": "listdir",
    "releasedir": "release",
    "read": "views",
}


class MemoryMount:
    """A mounted ``MemoryFiles``. ``fail`` makes operations raise or hang."""

    def __init__(self, folder: Path, kind: str, *options: str, timeout_s: float = REQUEST_TIMEOUT_S) -> None:
        self.kind = kind
        self.path = folder / "mnt"
        self.path.mkdir()
        self._faults = folder / "faults"
        self._log = folder / "log"
        self._log_read_to = 0
        with self._log.open("wb") as log:
            self.process = subprocess.Popen(
                [sys.executable, SERVE, self.path, self._faults, str(timeout_s), kind, *options],
                stdout=subprocess.PIPE, stderr=log, text=True,
            )  # fmt: skip
        assert self.process.stdout.readline() == "ready\n", self._log.read_text()

    def fail(self, *faults: str) -> None:
        self._log_read_to = self._log.stat().st_size if faults else self._log_read_to
        self._faults.write_text(" ".join(faults))

    def log(self) -> str:
        """The log lines since the last call of ``fail``."""
        with self._log.open() as log:
            log.seek(self._log_read_to)
            return log.read()

    def asks_for(self, operation: str) -> str:
        """The operation that this binding calls for ``operation`` of pyfuse3."""
        return IN_PLACE_OF.get(operation, operation) if self.kind == "direct" else operation

    def unmount(self) -> dict:
        """Unmount. Returns the measurements of the server."""
        subprocess.run([*UNMOUNT, self.path], check=True)
        said, _ = self.process.communicate(timeout=10)
        return json.loads(said)

    def end(self) -> None:
        """End the mount in any state. Calls that wait fail when the server is gone."""
        self.process.kill()
        self.process.wait()
        self.process.stdout.close()
        lazily = "-l" if os.getuid() == 0 else "-z"
        subprocess.run([*UNMOUNT, lazily, self.path], check=False, capture_output=True)
