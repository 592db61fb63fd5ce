"""Keeps the log of the client (the *engine*) out of a program's output.

The engine logs with structlog, which prints everything to stdout until it is configured. A library must not configure
it. So unless the program has done that, the engine's lines go to the logger ``cloudverge`` of ``logging``, which is
silent by default.
"""

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

import structlog
from structlog.typing import EventDict

_is_engine: Final = ContextVar("is_engine", default=False)
_logger: Final = logging.getLogger("cloudverge")
_logger.addHandler(logging.NullHandler())


def _divert(_: object, method: str, event: EventDict) -> EventDict:
    if not _is_engine.get():
        return event
    level = logging.getLevelNamesMapping().get(method.upper(), logging.ERROR)
    text, exc_info = event.pop("event", ""), event.pop("exc_info", None)
    _logger.log(level, "%s %s", text, dict(event), exc_info=exc_info)
    raise structlog.DropEvent


@contextmanager
def engine_log() -> Iterator[None]:
    """Divert to ``logging`` what is logged in this block, and in the tasks that it starts."""
    processors = structlog.get_config()["processors"]
    if not structlog.is_configured() and _divert not in processors:
        processors.insert(0, _divert)
    token = _is_engine.set(True)
    try:
        yield
    finally:
        _is_engine.reset(token)
