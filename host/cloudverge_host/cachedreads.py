"""Reads that never wait for a disk, so that an event loop needs no thread for bytes that the kernel has in memory.

This module calls the C library, because a Python that was built for an old one, such as that of conda-forge, lacks
``os.RWF_NOWAIT`` and refuses all flags for ``os.preadv``.
"""

import ctypes
import os
from typing import Final

_RWF_NOWAIT: Final = 8
_IOVEC: Final = ctypes.c_size_t * 2  # an address and a length
_LIBC: Final = ctypes.CDLL(None, use_errno=True)
_preadv2: Final = getattr(_LIBC, "preadv64v2", None) or _LIBC.preadv2  # musl has only the second name
_preadv2.argtypes = ctypes.c_int, _IOVEC, ctypes.c_int, ctypes.c_int64, ctypes.c_int
_preadv2.restype = ctypes.c_ssize_t


def read_into(fd: int, buffer: memoryview, offset: int) -> int:
    """The number of bytes read. They can be too few also before the end of the file.

    Raises BlockingIOError if the first byte is not in memory, and EOPNOTSUPP if the file system cannot tell.
    """
    if not buffer.nbytes:
        return 0
    start = ctypes.c_char.from_buffer(buffer)
    count: int = _preadv2(fd, _IOVEC(ctypes.addressof(start), buffer.nbytes), 1, offset, _RWF_NOWAIT)
    if count < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
    return count
