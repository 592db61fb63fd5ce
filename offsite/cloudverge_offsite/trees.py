"""Gives exported files their names and attributes.

It works with one descriptor of the current folder, and creates each name anew. So it follows no symlink, replaces
nothing, and knows no limit for the depth of a tree.
"""

import errno
import os
import shutil
import stat
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from cloudverge_offsite.namespace import Namespace, Node

_FOLDER: Final = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
_FATAL: Final = (errno.ENOSPC, errno.EDQUOT, errno.EROFS, errno.EIO)

Entries = Iterator[tuple[bytes, Node]]


def staged(staging: Path, space: int, ino: int) -> Path:
    """The temporary file that collects a file's contents during the export. It stays if bytes are missing."""
    return staging / f"{space}-{ino}"


class TreeWriter:
    """Writes the trees of one export.

    ``damaged``: the files that lack bytes, as space and inode. ``faults``: messages for the user about everything that
    could not be written exactly.
    """

    def __init__(self, namespace: Namespace, staging: Path, damaged: Collection[tuple[int, int]]) -> None:
        self._namespace, self._staging, self._damaged = namespace, staging, damaged
        self._path: list[bytes] = []
        self.count = 0
        self.faults: list[str] = []

    def write(self, to: Path, way: list[tuple[bytes, Node]]) -> None:
        """Create the folders along the path ``way``, and then its last element with everything in it."""
        here = os.open(to, _FOLDER & ~os.O_NOFOLLOW)
        levels: list[tuple[Entries, Node | None]] = [(iter(way[:1]), None)]
        try:
            while levels:
                name, node = next(levels[-1][0], (b"", None))
                if node is None:
                    if (folder := levels.pop()[1]) is not None:
                        here = _moved(here, b"..")
                        name = self._path.pop()
                        # Set a folder's attributes last, because creating names in it changes its times.
                        self._set_attributes(here, name, folder)
                elif self._create(here, name, node) and stat.S_ISDIR(node.mode):
                    here = _moved(here, name)
                    self._path.append(name)
                    rest = way[len(levels) :][:1]
                    levels.append((iter(rest) if rest else self._namespace.children(node), node))
        finally:
            os.close(here)

    def _create(self, here: int, name: bytes, node: Node) -> bool:
        own = staged(self._staging, node.space, node.ino)
        if name in (b"", b".", b"..") or b"/" in name:
            self._fault(name, "is no valid name")
            return False
        if (node.space, node.ino) in self._damaged:
            self._fault(name, f"is damaged; the rest of it is in {own}")
            own.touch(0o600)
            os.truncate(own, node.size)
            return False
        if upload := self._namespace.uploads.get((node.space, node.ino)):
            self._fault(
                name,
                f"is incomplete: the device {upload.device} was still uploading it at that time, so it can be cut "
                "short, or mix old and new bytes. --at exports another backup",
            )
        with self._noting(name, "cannot be created"):
            if stat.S_ISDIR(node.mode):
                os.mkdir(name, 0o700, dir_fd=here)
            else:
                _make(own, node)
                _link(own, node, here, name)
                self._set_attributes(here, name, node)
            self.count += 1
            return True
        return False

    def _set_attributes(self, here: int, name: bytes, node: Node) -> None:
        path = b"/proc/self/fd/%d/%s" % (here, name)
        if os.geteuid() == 0:
            with self._noting(name, "lacks its owner"):
                os.chown(path, node.uid, node.gid, follow_symlinks=False)
        # Set access control lists last: they can take away the owner's right to set the other attributes.
        for key, value in sorted(
            self._namespace.xattrs(node), key=lambda each: each[0].startswith(b"system.")
        ):
            with self._noting(name, f"lacks the attribute {os.fsdecode(key)}", fatal=()):
                # Skip a value that is already set. If another hard link was exported before, the file may be read-only
                # by now.
                if _xattr(path, key) != value:
                    os.setxattr(path, key, value, follow_symlinks=False)
        with self._noting(name, "lacks its mode or times"):
            os.utime(path, ns=(node.atime_ns, node.mtime_ns), follow_symlinks=False)
            if not stat.S_ISLNK(node.mode):
                os.chmod(path, stat.S_IMODE(node.mode))

    @contextmanager
    def _noting(self, name: bytes, what: str, fatal: Collection[int] = _FATAL) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            if error.errno in fatal:
                raise
            self._fault(name, f"{what}: {error.strerror}")

    def _fault(self, name: bytes, what: str) -> None:
        self.faults.append(f"{os.fsdecode(b'/'.join((*self._path, name)))} {what}")


def _moved(here: int, name: bytes) -> int:
    there = os.open(name, _FOLDER, dir_fd=here)
    os.close(here)
    return there


def _xattr(path: bytes, key: bytes) -> bytes | None:
    try:
        return os.getxattr(path, key, follow_symlinks=False)
    except OSError:
        return None


def _make(own: Path, node: Node) -> None:
    """Complete the staged file, unless that was done for another hard link to it."""
    with suppress(FileExistsError):
        if stat.S_ISLNK(node.mode):
            os.symlink(node.target, own)
        elif stat.S_ISREG(node.mode):
            own.touch(0o600, exist_ok=False)
        else:
            os.mknod(own, stat.S_IFMT(node.mode) | 0o600, node.rdev)
    if stat.S_ISREG(node.mode) and own.stat().st_size != node.size:
        os.truncate(own, node.size)


def _link(own: Path, node: Node, here: int, name: bytes) -> None:
    try:
        os.link(own, name, dst_dir_fd=here, follow_symlinks=False)
    except OSError as error:
        if error.errno not in (errno.EPERM, errno.EOPNOTSUPP, errno.EMLINK) or not stat.S_ISREG(node.mode):
            raise
        # This file system has no hard links.
        with own.open("rb") as source, open(b"/proc/self/fd/%d/%s" % (here, name), "xb") as copy:
            shutil.copyfileobj(source, copy)
