"""Makes the folder below a mount read-only, so that no program saves files there by mistake.

Such files would not be on the servers, and the next mount would hide them. The mode stops all users except root.
``set_immutable`` stops root, too. Only ``cv autostart`` uses it, because the user has to ask for a folder that even
root cannot remove. A folder with files stays as it is.
"""

import contextlib
import os
import stat
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Final

WRITABLE: Final = 0o222
CHANGE_WITHIN_S: Final = 20.0
# In a mount namespace of its own, the folder can be reached while something is mounted on it.
_CHANGE: Final = """
while umount -il -- "$1" 2>/dev/null; do :; done
[ "$2" = -i ] || [ -z "$(ls -A -- "$1")" ] || exit 1
exec chattr "$2" -- "$1"
"""


@contextlib.contextmanager
def guarded(mountpoint: Path) -> Iterator[None]:
    """Mount in this context. The folder is writable meanwhile, as fusermount3 requires, and read-only afterwards."""
    folder = os.open(mountpoint, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    before = stat.S_IMODE(os.fstat(folder).st_mode)
    try:
        _set_mode(folder, before | stat.S_IWUSR)
        try:
            yield
        except BaseException:
            _set_mode(folder, before)
            raise
        _set_mode(folder, before if os.listdir(folder) else before & ~WRITABLE)
    finally:
        os.close(folder)


def _set_mode(folder: int, mode: int) -> None:
    with contextlib.suppress(OSError):  # another user's folder, or an immutable one
        if stat.S_IMODE(os.fstat(folder).st_mode) != mode:
            os.fchmod(folder, mode)


def set_immutable(mountpoint: Path, immutable: bool) -> bool:
    """Protect the empty folder below a mount from root, or undo this. Returns whether it worked. Needs root."""
    command = ["unshare", "--mount", "sh", "-c", _CHANGE, "sh", str(mountpoint), "+i" if immutable else "-i"]
    try:
        return (
            subprocess.run(command, capture_output=True, timeout=CHANGE_WITHIN_S, check=False).returncode == 0
        )
    except OSError, subprocess.TimeoutExpired:
        return False
