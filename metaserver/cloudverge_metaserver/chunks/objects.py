"""The states of the objects that store chunks in buckets, and SQL conditions about the object of a chunk ``c``.

All code that counts copies uses these conditions, so that it agrees on whether a chunk has enough.
"""

from enum import IntEnum
from typing import Final


class ObjectState(IntEnum):
    """The values of meta.objects.state.

    SENDING: the object may exist, but nothing relies on it. SENT: it waits to be verified. STORED: it is verified, or
    ``movedcopies`` has found it. BAD: it is missing or damaged. RETURNING: it is good, and its chunk is getting
    replicas on disks again. DOOMED: the database knows no such chunk, so the object is to be deleted.
    """

    SENDING = 1
    SENT = 2
    STORED = 3
    BAD = 4
    RETURNING = 5
    DOOMED = 6


def _has_object(*states: ObjectState, join: str = "") -> str:
    numbers = ", ".join(f"{state:d}" for state in states)
    return f"exists (select from meta.objects o {join} where o.chunk = c.chunk and o.state in ({numbers}) offset 0)"


# A verified object counts as all copies, however many the space wants.
HAS_ALL_COPIES: Final = _has_object(ObjectState.STORED, ObjectState.RETURNING)
# Repair makes no replicas for a chunk with a verified object, unless the chunk is RETURNING to the disks.
NEEDS_NO_REPLICAS: Final = _has_object(ObjectState.STORED)
# Joins each object ``o`` that readers may need with its gateways ``g``. That includes a damaged object, which can still
# have good blocks.
GATEWAYS: Final = f"""meta.objects o join meta.servers g on g.bucket = o.bucket and g.removed_at is null
    and o.state in ({ObjectState.STORED:d}, {ObjectState.BAD:d}, {ObjectState.RETURNING:d})"""
# Schedules a check of the object of chunk $1, because the chunk has got a replica again. ``moving`` removes that
# replica after the check.
VERIFY_AGAIN: Final = f"""
    update meta.objects set due_at = clock_timestamp()
    where chunk = $1 and state = {ObjectState.STORED:d} and due_at is null
"""  # noqa: S608  # our own number


def has_all_copies_now(is_running: str) -> str:
    """SQL: ``HAS_ALL_COPIES``, and a running gateway reaches the bucket.

    ``is_running``: SQL about the gateway ``s``.
    """
    join = f"""join meta.servers s on s.bucket = o.bucket and s.removed_at is null and s.bucket_trouble = ''
        and {is_running}"""
    return _has_object(ObjectState.STORED, ObjectState.RETURNING, join=join)
