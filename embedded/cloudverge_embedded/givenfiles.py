"""``given/NAME``: copies of just those secrets and certificates that one server needs, readable only by its user.

``secrets`` stays root's, so backups and older versions find it as it was. The folders belong to root, so a server
cannot put a link where root writes. It has only ``run`` for its ready file.
"""

import os
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from cloudverge_host import strictpath
from cloudverge_host.files import read_optional, write_atomically
from cloudverge_wire.serviceusers import User

_READY_FLAG: Final = "--ready-file"
_FILE_FLAGS: Final = (
    "--dsn-file", "--join-token-file", "--admin-invite-file", "--ca-key-file", "--tls-ca", "--tls-certificate",
    "--tls-key", "--links-certificate", "--links-key", "--bucket-file",
)  # fmt: skip


@dataclass(frozen=True, slots=True)
class Given:
    """The files of the server with the command ``argv``."""

    folder: Path
    user: User
    argv: tuple[str, ...]

    @property
    def ready_file(self) -> Path:
        return self.folder / "run" / "ready.json"

    @property
    def command(self) -> list[str]:
        """The command with the copies in the place of the originals."""
        paths = {flag: self._copy_for(flag) for flag in _FILE_FLAGS} | {_READY_FLAG: self.ready_file}
        return [str(paths.get(flag, word)) for flag, word in zip(("", *self.argv), self.argv, strict=False)]

    def make(self) -> None:
        """Create the folders and the copies, and delete copies that are not needed any more. Raises OSError."""
        for path, mode in (
            (self.folder.parent, 0o711),
            (self.folder, 0o711),
            (self.ready_file.parent, 0o700),
        ):
            path.mkdir(mode=mode, exist_ok=True)
            path.chmod(mode)
        os.chown(self.ready_file.parent, self.user.uid, self.user.gid)
        for path in set(self.folder.iterdir()) - {*self._originals(), self.ready_file.parent}:
            path.unlink()
        self.refresh()

    def refresh(self) -> None:
        """Copy what has changed, such as a renewed certificate. Raises OSError if a copy is missing afterwards."""
        for copy, original in self._originals().items():
            is_usable = strictpath.exists(copy) and copy.stat().st_uid == self.user.uid
            try:
                content = original.read_bytes()
                if not is_usable or content != read_optional(copy):
                    write_atomically(copy, content, 0o400, (self.user.uid, self.user.gid))
            except FileNotFoundError:
                continue  # a renewal may be under way. Without any copy, the server names what it lacks
            except OSError:
                if not is_usable:  # otherwise a cluster with a full disk still starts
                    raise

    def _originals(self) -> dict[Path, Path]:
        pairs = zip(self.argv, self.argv[1:], strict=False)
        return {self._copy_for(flag): Path(word) for flag, word in pairs if flag in _FILE_FLAGS}

    def _copy_for(self, flag: str) -> Path:
        return self.folder / flag.removeprefix("--").removesuffix("-file")
