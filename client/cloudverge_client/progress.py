"""Tells the command that waits for a long request, such as a restore, how far that request is."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Final


@dataclass(slots=True)
class Progress:
    """The progress of one request.

    ``work`` names the current phase for people, and is empty if nothing is counted. ``total`` is 0 if it is not known.
    """

    work: str = ""
    done: int = 0
    total: int = 0


_WATCHED: Final = ContextVar[Progress | None]("the progress that a command shows", default=None)


@contextmanager
def watching_progress() -> Iterator[Progress]:
    """Wrap the handling of one request. Calls of ``begin_work`` inside the block update the yielded object."""
    token = _WATCHED.set(progress := Progress())
    try:
        yield progress
    finally:
        _WATCHED.reset(token)


def begin_work(work: str, total: int = 0) -> Progress:
    """The counter for the next phase of this request. Without a waiting command, nobody reads it."""
    progress = _WATCHED.get() or Progress()
    progress.work, progress.done, progress.total = work, 0, total
    return progress
