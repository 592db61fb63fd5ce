"""The types of files, for SQL. ``dentries.kind`` holds one, and ``inodes.mode`` has it in its ``TYPE_BITS``.

A statement names them in an f-string, not as parameters, because PostgreSQL uses a partial index only for a constant.
"""

import stat
from typing import Final

TYPE_BITS: Final = 0o170000
FOLDER: Final = stat.S_IFDIR
FILE: Final = stat.S_IFREG
SYMLINK: Final = stat.S_IFLNK
