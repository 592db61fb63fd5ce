"""Keeps a request from beginning its changes after its command has ended.

A request to the mount, such as that of ``cv restore``, can wait for uploads for hours. If the user has pressed Ctrl-C
and worked on, it must not replace that work. Cancelling it would be simpler, but could stop a restore after a sqlite
database and before its log, which would damage the database.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

import structlog

from cloudverge_protocol.errors import Code, Unavailable

_HAS_LEFT: Final = ContextVar[Callable[[], bool]]("whether the caller has left", default=lambda: False)

_log = structlog.get_logger()


@contextmanager
def watching_caller(has_left: Callable[[], bool]) -> Iterator[None]:
    """Surrounds the handling of one request."""
    token = _HAS_LEFT.set(has_left)
    try:
        yield
    finally:
        _HAS_LEFT.reset(token)


def check_still_wanted() -> None:
    """Call it between the waits and the first change. Raises Unavailable if nobody waits for the answer."""
    if _HAS_LEFT.get()():
        _log.warning("a request was dropped, because its command had ended")
        raise Unavailable(Code.UNAVAILABLE, "the request has changed nothing, because its command had ended")
