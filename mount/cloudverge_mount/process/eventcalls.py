"""The process that makes system calls in a mount, so that the kernel creates inotify events. See ``inotifyreplay``.

It is a process of its own because it waits for the mount. A thread of the mount that did that could never be ended.

It reads one request per line from stdin, and answers each with one line: the inodes that programs watch, or an errno.
It opens nothing of the mount between two requests, so that it never keeps the mount from being unmounted. If something
else is mounted at the mountpoint, or nothing, it ends without a change.
"""

import ctypes
import json
import os
import stat
import sys
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, Final

NOWHERE: Final = (
    ".cloudverge-nowhere"  # in the root. Only this process can see it, or the mount has not recognised it
)
_FOLDER: Final = os.O_PATH | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
_OMIT: Final = (1 << 30) - 2  # UTIME_OMIT
_NOFOLLOW: Final = 0x100  # AT_SYMLINK_NOFOLLOW
_WATCHES: Final = ("inotify", "[fanotify]")  # anon_inode:inotify
_libc: Final = ctypes.CDLL(None, use_errno=True)


def watched(device: int, proc: str = "/proc") -> list[int]:
    """The inodes of ``device`` that programs watch with inotify or fanotify, as far as this user may know."""
    found = set[int]()
    for process in os.listdir(proc):
        if process.isdigit():
            for text in _watch_lists(f"{proc}/{process}"):
                found.update(inodes_in(text, device))
    return sorted(found)


def _watch_lists(process: str) -> Iterator[str]:
    try:
        descriptors = os.listdir(f"{process}/fd")
    except OSError:  # it has ended, or belongs to another user
        return
    for descriptor in descriptors:  # thousands, so this must be fast
        try:
            if os.readlink(f"{process}/fd/{descriptor}").endswith(_WATCHES):
                yield Path(process, "fdinfo", descriptor).read_text()
        except OSError:
            continue


def inodes_in(text: str, device: int) -> Iterator[int]:
    """The inodes of ``device`` in the information about a descriptor of inotify or fanotify. Pure."""
    kernels = f"{os.major(device) << 20 | os.minor(device):x}"
    for line in text.splitlines():
        fields = dict(word.partition(":")[::2] for word in line.split()[1:])
        if "ino" in fields and fields.get("sdev") == kernels:
            yield int(fields["ino"], 16)


def make(call: dict[str, Any], mountpoint: str, device: int) -> None:
    """Make one system call. Raises OSError."""
    with ExitStack() as stack:
        root = _opened(stack, mountpoint, None)
        if os.fstat(root).st_dev != device:
            sys.exit("something else is mounted there")
        os.stat(NOWHERE, dir_fd=root, follow_symlinks=False)
        folder, name = _folder(stack, root, device, call["path"])
        match call["kind"]:
            case "moved":
                target, new_name = _folder(stack, root, device, call["to"])
                _look_up_again(folder, name)
                _look_up_again(target, new_name)
                os.rename(name, new_name, src_dir_fd=folder, dst_dir_fd=target)
                with suppress(OSError):  # the kernel finds a moved folder again
                    os.stat(new_name, dir_fd=target, follow_symlinks=False)
            case "created":
                _create(folder, name, call["mode"], call["rdev"])
            case "removed":
                _look_up_again(folder, name)
                (os.rmdir if stat.S_ISDIR(call["mode"]) else os.unlink)(name, dir_fd=folder)
            case "written":
                _write(folder, name)
            case "changed":
                os.chmod(name, stat.S_IMODE(call["mode"]), dir_fd=folder)


def _opened(stack: ExitStack, path: str, folder: int | None) -> int:
    descriptor = os.open(path, _FOLDER, dir_fd=folder)
    stack.callback(os.close, descriptor)
    return descriptor


def _folder(stack: ExitStack, root: int, device: int, path: list[str]) -> tuple[int, str]:
    """Open the folder of a path. It must not lead into another mount."""
    *folders, name = path
    folder = _opened(stack, "/".join(folders), root) if folders else root
    if os.fstat(folder).st_dev != device:
        raise NotADirectoryError
    return folder, name


def _look_up_again(folder: int, name: str) -> None:
    """Replace what the kernel has cached of a name. A program may have seen already that it is gone.

    The kernel always looks up the new name of a hard link, and then refuses to link a folder.
    """
    with suppress(OSError):
        os.link(".", name, src_dir_fd=folder, dst_dir_fd=folder)


def _create(folder: int, name: str, mode: int, rdev: int) -> None:
    if stat.S_ISDIR(mode):
        os.mkdir(name, dir_fd=folder)
    elif stat.S_ISLNK(mode):
        os.symlink("-", name, dir_fd=folder)
    else:
        os.mknod(name, mode, rdev, dir_fd=folder)


def _write(folder: int, name: str) -> None:
    """Open the file for writing, and set its mtime only: the kernel reports this as a modification."""
    try:
        descriptor = os.open(name, os.O_WRONLY | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=folder)
    except PermissionError:  # its owner may set the time of a file that is read-only
        descriptor = -1
    times = (ctypes.c_long * 4)(0, _OMIT, 0, 0)
    failed = _libc.utimensat(folder, os.fsencode(name), times, _NOFOLLOW)
    if descriptor >= 0:
        os.close(descriptor)
    if failed:
        raise OSError(ctypes.get_errno(), "utimensat")


def _main() -> None:
    mountpoint, major, minor = sys.argv[1:]
    device = os.makedev(int(major), int(minor))
    for line in sys.stdin:
        call = json.loads(line)
        answer: object = 0
        try:
            if call["kind"] == "look":
                answer = watched(device)
            else:
                make(call, mountpoint, device)
        except OSError as error:
            answer = error.errno or 1
        print(json.dumps(answer), flush=True)


if __name__ == "__main__":
    _main()
