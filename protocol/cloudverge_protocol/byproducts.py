"""The names of files that programs make and delete all the time, and that would bury a user's files in the trash."""

import re
from typing import Final

# The backups, swap files and locks of editors, and the logs of databases. PostgreSQL uses this pattern, too.
BY_PRODUCT_NAMES: Final = r"(~|-wal|-journal|-shm|\.wal)$|^(\.~lock\.|~\$|~.*\.tmp$|\.#|#.*#$|\..*\.sw[a-p]$)"


def is_by_product(name: bytes) -> bool:
    """Whether a file with this name is a backup, a lock or a log."""
    return re.search(BY_PRODUCT_NAMES.encode(), name) is not None
