"""Keeps programs that copy trees from emptying the trash.

``.Trash-UID`` is not listed, so programs that walk the mount never find it. But the source of a copy can have a folder
of that name, as many USB disks do. ``rsync --delete`` then deletes the items with the same calls as ``rm``.
"""

from contextlib import suppress
from pathlib import Path
from typing import Final

from cloudverge_client.metadata.virtualfolders import FILES
from cloudverge_protocol.errors import Code, Denied
from cloudverge_protocol.moments import DELETED, moment_of

COPIERS: Final = (b"rsync", b"cp", b"tar", b"bsdtar", b"cpio", b"unzip")


def refuse_copier(folder: int, thread: int) -> None:
    """Raise Denied for a deletion in the trash if this thread belongs to such a program, or is unknown."""
    if folder != FILES and moment_of(folder) != DELETED:
        return
    with suppress(OSError):
        if Path(f"/proc/{thread}/comm").read_bytes().strip() not in COPIERS:
            return
    raise Denied(Code.READ_ONLY, "this program cannot delete in the trash: use rm or a file manager")
