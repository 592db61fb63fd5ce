"""Mounts a FUSE file system, and returns the file descriptor for its requests.

Root uses mount(2). Other users need fusermount3(1), a setuid program that checks their rights, mounts, and sends the
descriptor over a socket.
"""

import array
import contextlib
import ctypes
import errno
import os
import socket
import stat
import subprocess
from collections.abc import Iterable
from pathlib import Path
from typing import Final, NamedTuple

DEVICE: Final = "/dev/fuse"
HELPER: Final = "fusermount3"
HELPER_WAIT_S: Final = 20.0

_CONFINED: Final = (
    "AppArmor may forbid this place, as on Ubuntu 25.04 and later: choose a folder below your home, /mnt or /media, "
    "or allow this one in /etc/apparmor.d/local/fusermount3"
)

# mount(2)
_PER_MOUNTPOINT: Final = {"ro": 1, "nosuid": 2, "nodev": 4, "noexec": 8}
_FLAGS: Final = _PER_MOUNTPOINT | {"sync": 16, "noatime": 1024}
_LIFTED: Final = {"suid": "nosuid", "dev": "nodev"}
_REMOUNT: Final = 32
_BIND: Final = 4096
_OF_THE_KERNEL: Final = frozenset(("default_permissions", "allow_other"))


class Cannot(Exception):
    """Mounting failed. The text says why, and is for the user."""


class MountCall(NamedTuple):
    """The arguments of mount(2), except the descriptor and the mountpoint."""

    source: str
    kind: str
    flags: int
    data: str


def mount_call(words: Iterable[str]) -> MountCall:
    """Convert options of mount(8) to arguments of mount(2). Pure."""
    source, kind, data = "fuse", "fuse", []
    chosen = {"nosuid", "nodev"}
    for word in words:
        name, _, value = word.partition("=")
        if name == "fsname":
            source = value
        elif name == "subtype":
            kind = f"fuse.{value}"
        elif name in _FLAGS:
            chosen.add(name)
        elif name in _LIFTED:
            chosen.discard(_LIFTED[name])
        elif name == "allow_root":
            data.append("allow_other")  # the request loop refuses the other users
        elif name in _OF_THE_KERNEL or name == "context":
            data.append(word)
    return MountCall(source, kind, sum(_FLAGS[name] for name in chosen), ",".join(dict.fromkeys(data)))


def mount(mountpoint: Path, words: Iterable[str]) -> int:
    """Mount with these options. Returns the descriptor, which does not block. Raises Cannot."""
    chosen = sorted(words)
    try:
        if os.geteuid() == 0:
            with contextlib.suppress(PermissionError):  # root in a container may need the helper, too
                return _mount_as_root(mountpoint, mount_call(chosen))
        return _mount_with_helper(mountpoint, chosen)
    except OSError as error:
        raise Cannot(error.strerror or str(error)) from error


def remount(mountpoint: Path, words: Iterable[str]) -> None:
    """Set ro, nosuid, nodev and noexec at this mountpoint to those that ``words`` has. Raises Cannot."""
    flags = sum(_PER_MOUNTPOINT.get(word, 0) for word in set(words))
    try:
        _mount(MountCall("none", "none", _REMOUNT | _BIND | flags, ""), mountpoint, "")
    except OSError as error:
        is_busy = error.errno == errno.EBUSY
        reason = "a program has a file open for writing" if is_busy else error.strerror
        raise Cannot(reason or str(error)) from error


def _mount_as_root(mountpoint: Path, call: MountCall) -> int:
    fd = os.open(DEVICE, os.O_RDWR | os.O_CLOEXEC | os.O_NONBLOCK)
    try:
        kind = stat.S_IFMT(os.stat(mountpoint).st_mode)
        data = f"fd={fd},rootmode={kind:o},user_id={os.getuid()},group_id={os.getgid()}"
        _mount(call, mountpoint, f"{data},{call.data}" if call.data else data)
    except BaseException:
        os.close(fd)
        raise
    return fd


def _mount(call: MountCall, mountpoint: Path, data: str) -> None:
    libc = ctypes.CDLL(None, use_errno=True)
    libc.mount.argtypes = (ctypes.c_char_p,) * 3 + (ctypes.c_ulong, ctypes.c_char_p)
    texts = [os.fsencode(text) for text in (call.source, str(mountpoint), call.kind)]
    if libc.mount(*texts, call.flags, os.fsencode(data)):
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))


def _mount_with_helper(mountpoint: Path, words: list[str]) -> int:
    """AppArmor can confine the helper. Some of its profiles refuse noatime, which only shows in the mount table."""
    try:
        return _ask_helper(mountpoint, words)
    except Cannot as error:
        if "mount failed: Permission denied" not in str(error):
            raise
        with contextlib.suppress(Cannot):
            return _ask_helper(mountpoint, [word for word in words if word != "noatime"])
        raise Cannot(f"{error}. {_CONFINED}") from None


def _ask_helper(mountpoint: Path, words: list[str]) -> int:
    """Mount with fusermount3. It sends the descriptor through the socket that its environment names."""
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_STREAM)
    with ours, theirs:
        command = [HELPER, "-o", ",".join(_for_helper(words)), "--", str(mountpoint)]
        try:
            helper = subprocess.Popen(
                command,
                env={**os.environ, "_FUSE_COMMFD": str(theirs.fileno())},
                pass_fds=[theirs.fileno()],
                stdin=subprocess.DEVNULL,
                stderr=subprocess.PIPE,
            )
        except FileNotFoundError:
            raise Cannot(f"{HELPER} is not installed: apt install fuse3") from None
        theirs.close()
        ours.settimeout(HELPER_WAIT_S)
        try:
            fd = _received(ours)
            _, said = helper.communicate(timeout=HELPER_WAIT_S)
        except TimeoutError, subprocess.TimeoutExpired:
            helper.kill()
            raise Cannot(f"{HELPER} did not answer within {HELPER_WAIT_S:.0f} s") from None
    if fd < 0:
        raise Cannot(said.decode(errors="replace").strip() or f"{HELPER} failed")
    os.set_blocking(fd, False)
    os.set_inheritable(fd, False)
    return fd


def _for_helper(words: list[str]) -> list[str]:
    """fusermount3 does not accept allow_root."""
    return list(dict.fromkeys("allow_other" if word == "allow_root" else word for word in words))


def _received(ours: socket.socket) -> int:
    """The descriptor that fusermount3 sent, or -1."""
    _, messages, _, _ = ours.recvmsg(1, socket.CMSG_SPACE(array.array("i").itemsize))
    for level, kind, data in messages:
        if (level, kind) == (socket.SOL_SOCKET, socket.SCM_RIGHTS):
            return array.array("i", data[: array.array("i").itemsize])[0]
    return -1
