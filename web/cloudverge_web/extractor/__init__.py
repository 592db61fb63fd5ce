"""The program that reads the words of documents, and the dates of photos and videos. ``extraction`` runs it.

A request has the file's size, two lengths, the file's ending and a query. The answer is JSON: the context of the query,
or without one the words, date, width and height. It is empty if the file cannot be read.

Reading order: ``plaintext``, ``zippedxml``, ``numberformats``, ``cellwords``, ``sheets``, ``opendocument``, ``office``,
``pdftext``, ``documents``; ``xmp``, ``photos``, ``videos``; ``__main__``.
``textviewer`` uses ``plaintext`` and ``sheets``, too.
"""

import struct
import time
from typing import Final

HEADER: Final = struct.Struct("<QLL")
_DAY_S: Final = 24 * 3600
_EARLIEST_S: Final = -2_208_988_800  # 1900: scans of old photos get their dates by hand
_UNSET_S: Final = (-2_082_844_800, 0)  # clocks that were never set begin in 1904 or 1970


def is_plausible(taken_s: int | None) -> bool:
    """Whether a picture can have been taken then."""
    if taken_s is None or not _EARLIEST_S <= taken_s <= time.time() + 2 * _DAY_S:
        return False
    return all(abs(taken_s - unset_s) >= _DAY_S for unset_s in _UNSET_S)
