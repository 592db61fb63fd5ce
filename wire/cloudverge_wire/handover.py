"""Root gives a data folder to the system user of its server, and takes it back.

An attacker who controls a server can put symlinks into its folder, also while root walks through it. For example, he
replaces ``chunks/00`` by a link to ``/etc``. If root followed it, the server's user would own ``/etc``. So root follows
none of that user's links, and works only on file descriptors.

A folder is in one of three states:

- Root's: the server's user cannot enter it. ``take_back`` returns to this state, but leaves the files' owners alone.
- Offered (``offer``): only the folder itself belongs to the user.
- Handed over (``hand_over``): the server's files in it belong to the user, too.

No marker says that the work is done: each start looks at all files, and changes those that have another owner. This
also completes an interrupted handover, and covers files that root has written since.
"""

import errno
import os
import stat
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Final

from cloudverge_host import strictpath
from cloudverge_host.nodefolder import NodeFolder
from cloudverge_host.serverfolder import check_unused
from cloudverge_protocol.errors import Code, Refused
from cloudverge_wire.serviceusers import User, service_uids

ALL: Final = ("*",)
# The entries that are handed over. The folder of a chunkserver or a node can be the top of a disk with other things,
# such as backups, which the server must not get.
OF_CHUNKSERVER: Final = ("chunks", "lost", "lock", "uuid", "rejoin", "receipt.key", "*.json", "*.tmp")
OF_NODE: Final = ("data", "ca.pem", "node.pem", "node.key", "join-token", "bucket", "dsn", "*.tmp")

# Large subfolders, which an operator may have moved to another disk and replaced by symlinks.
_LARGE: Final = ("chunks", "data", "spaces", "thumbnails", "uploads")
_FOLDER: Final = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
_PROTECTED_HARDLINKS: Final = Path("/proc/sys/fs/protected_hardlinks")
_LINKS_MAX: Final = 8


def real_home(home: Path) -> Path:
    """Resolve ``home`` while it is a symlink that root owns.

    ``..`` in a target is removed as text. In ``disk/lost/..``, the server could replace ``lost`` by a symlink, and so
    choose where the kernel would resolve the path.
    """
    for _ in range(_LINKS_MAX):
        if not strictpath.is_symlink(home) or home.lstat().st_uid:
            break
        home = Path(os.path.normpath(home.parent.resolve() / home.readlink()))
    return home


def offer(home: Path, user: User) -> None:
    """Change the owner of the folder alone, to test whether ``hand_over`` can work. Raises Refused with the remedy."""
    home = real_home(home)
    for link in (home / name for name in _LARGE):
        if strictpath.is_symlink(link) and not link.lstat().st_uid:
            raise Refused(
                Code.INVALID, f"{link} is a link, and owners do not change through links: use a bind mount"
            )
    try:
        with _opened(home) as top:
            _own_top(top, user.uid, user.gid)
    except OSError as error:
        raise Refused(
            Code.NOT_PERMITTED,
            f"{home} cannot be given to the user {user.name} ({error.strerror}): move it to a file system "
            "on which root can change owners",
        ) from error


def hand_over(home: Path, user: User, names: Sequence[str] = ALL) -> None:
    """Give away a folder, and those of its entries that match ``names``, with all below them. Raises OSError."""
    with _opened(real_home(home)) as top:
        _own_top(top, user.uid, user.gid)
        for folder, entry in _below(top, names):
            found = entry.stat(follow_symlinks=False)
            if not entry.is_symlink() and (found.st_uid, found.st_gid) != (user.uid, user.gid):
                _give(folder, entry.name, user)


def take_back(home: Path, names: Sequence[str] = ALL) -> None:
    """Make a folder that was given away safe for root: lock its user out, and delete that user's symlinks.

    Raises Unavailable(BUSY) while a chunkserver runs there.
    """
    home, ours = real_home(home), service_uids()
    if os.geteuid() != 0 or not ours or strictpath.is_symlink(home) or not strictpath.is_dir(home):
        return
    with _opened(home) as top:
        if os.fstat(top).st_uid in ours:
            check_unused(home)
            check_unused(NodeFolder(home).data)
            _own_top(top, 0, 0)
        for folder, entry in _below(top, names, has_all_links=True):
            if entry.is_symlink() and entry.stat(follow_symlinks=False).st_uid in ours:
                os.unlink(entry.name, dir_fd=folder)


def _own_top(top: int, uid: int, gid: int) -> None:
    found = os.fstat(top)
    if (found.st_uid, found.st_gid) != (uid, gid):
        os.fchown(top, uid, gid)
    if stat.S_IMODE(found.st_mode) != 0o700:
        os.fchmod(top, 0o700)
    # Some file systems report success without changing the owner.
    if os.fstat(top).st_uid != uid:
        raise OSError(errno.EPERM, "its file system has no owners")


def _below(
    folder: int, names: Sequence[str], *, has_all_links: bool = False
) -> Iterator[tuple[int, os.DirEntry[str]]]:
    """Yield the entries that match ``names`` and all below them, each with the descriptor of its folder.

    ``has_all_links``: also yield the symlinks directly in ``folder`` that do not match.
    """
    with os.scandir(folder) as listing:
        entries = list(listing)
    for entry in entries:
        is_wanted = names is ALL or any(fnmatchcase(entry.name, name) for name in names)
        if is_wanted or (has_all_links and entry.is_symlink()):
            yield folder, entry
        if is_wanted and entry.is_dir(follow_symlinks=False):
            with _opened(entry.name, _FOLDER, folder) as inner:
                yield from _below(inner, ALL)


def _give(folder: int, name: str, user: User) -> None:
    with _opened(name, os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC, folder) as file:
        found = os.fstat(file)
        is_file = stat.S_ISREG(found.st_mode)
        if is_file and found.st_nlink > 1 and _PROTECTED_HARDLINKS.read_text().strip() == "0":
            why = "it has a second name, which anybody could have made: run sysctl fs.protected_hardlinks=1"
            raise OSError(errno.EMLINK, why, name)
        if is_file or stat.S_ISDIR(found.st_mode):
            try:
                os.chown(f"/proc/self/fd/{file}", user.uid, user.gid)
            except OSError as error:
                raise OSError(error.errno, error.strerror, name) from None


@contextmanager
def _opened(path: Path | str, flags: int = _FOLDER, folder: int | None = None) -> Iterator[int]:
    descriptor = os.open(path, flags, dir_fd=folder)
    try:
        yield descriptor
    finally:
        os.close(descriptor)
