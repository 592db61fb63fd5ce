"""Names like "report (2).txt", under which a file returns from the trash if its own name is in use. Pure.

The metaserver recognises them, so that such a file keeps its versions, and leaves the trash.
"""

import re
from typing import Final

from cloudverge_protocol.ids import NAME_MAX

ENDING_MAX: Final = 40
_NUMBER: Final = re.compile(rb" \(\d+\)(?=(?:\.[^.]*)?\Z)")


def numbered(name: bytes, number: int) -> bytes:
    """The name with this number before its extension. A very long name is cut."""
    stem, dot, ending = name.rpartition(b".")
    stem, end = (stem, dot + ending) if stem and len(ending) < ENDING_MAX else (name, b"")
    end = b" (%d)%s" % (number, end)
    if len(stem + end) > NAME_MAX:
        stem = stem[: NAME_MAX - len(end)].decode(errors="ignore").encode()
    return stem + end


def unnumbered(name: bytes) -> bytes:
    """The name from which ``numbered`` has made this one; otherwise the name itself."""
    return _NUMBER.sub(b"", name)
