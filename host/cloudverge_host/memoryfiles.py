"""Files without a name that exist only in memory, for programs and libraries that read only files.

This module calls the C library, because a Python that was built for an old one, such as that of conda-forge, lacks
``os.memfd_create`` and its constants.
"""

import ctypes
import fcntl
import os
from typing import Final

_MFD_CLOEXEC: Final = 1
_MFD_ALLOW_SEALING: Final = 2
_F_ADD_SEALS: Final = 1033
_F_SEAL_SHRINK: Final = 2
_F_SEAL_GROW: Final = 4
_F_SEAL_WRITE: Final = 8


def create(label: str) -> int:
    """The descriptor of a new, empty file. ``label`` appears in /proc. Raises OSError."""
    libc = ctypes.CDLL(None, use_errno=True)
    fd: int = libc.memfd_create(label.encode(), _MFD_CLOEXEC | _MFD_ALLOW_SEALING)
    if fd < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
    return fd


def seal(fd: int) -> None:
    """Forbid all further changes of the contents, also by other processes."""
    fcntl.fcntl(fd, _F_ADD_SEALS, _F_SEAL_WRITE | _F_SEAL_GROW | _F_SEAL_SHRINK)
