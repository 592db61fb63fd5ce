"""Converts errors to errno values. Refuses all requests after access to the space was revoked.

Both bindings pass each error of a handler to ``errno_after``. A request without an answer would block its caller for
ever, even after kill -9. The type of the exception alone does not show the cause: trio wraps everything that leaves a
nursery in an exception group, cancellations, too.

After access was revoked, the bindings call ``REVOKED`` instead of the file system. So requests cannot reach metadata or
file contents any more. Programs can still close their files.
"""

import errno
from collections.abc import Awaitable, Callable, Iterator
from typing import Final, NoReturn, cast

import structlog
import trio

from cloudverge_client.operations.filesystem import FileSystem
from cloudverge_protocol.errors import CloudVergeError, Code, Denied
from cloudverge_protocol.errors import errno_of as errno_of

IGNORED_AFTER_REVOCATION: Final = ("forget", "flush", "release", "releasedir")
_log = structlog.get_logger()


def errno_after(error: BaseException, operation: str, verdict: int = 0) -> int:
    """The errno that answers a request whose handler raised ``error``.

    ``verdict`` is the errno with which the mount cancelled the request, or 0. A cancellation without a verdict means
    that the mount ends. The caller may drop it, because trio raises it again at the next wait of the task. Any other
    exception that is not a ``CloudVergeError`` is a bug: it is logged, and the mount continues.
    """
    if isinstance(error, GeneratorExit):
        raise error  # Python discards the coroutine; the kernel's descriptor may be closed already
    if verdict:
        if verdict == errno.ETIMEDOUT:
            _log.error("a request took too long and was cancelled", operation=operation)
        return verdict
    if isinstance(error, CloudVergeError) and (found := errno_of(error)) != errno.EIO:
        return found
    causes = [cause for cause in _causes(error) if not isinstance(cause, trio.Cancelled)]
    if not causes:
        return errno.ENOTCONN
    refusals = [cause for cause in causes if isinstance(cause, CloudVergeError)]
    if len(refusals) == len(causes):
        found = errno_of(refusals[0])
        if found == errno.EIO:  # the program cannot see the reason
            _log.warning("a request failed", operation=operation, reason=refusals[0].message)
        return found
    _log.error("a request failed unexpectedly", operation=operation, exc_info=error)
    return errno.EIO


def _causes(error: BaseException) -> Iterator[BaseException]:
    """The exceptions in a group and in its subgroups, or ``error`` itself if it is not a group."""
    if isinstance(error, BaseExceptionGroup):
        for each in error.exceptions:
            yield from _causes(each)
    else:
        yield error


async def _ignore(*_: object) -> None:
    """Nothing is open any more that could be closed."""


async def _refuse(*_: object) -> NoReturn:
    raise Denied(Code.FORBIDDEN, "your access to these files has been revoked")


class _Revoked:
    def __getattr__(self, operation: str) -> Callable[..., Awaitable[None]]:
        return _ignore if operation in IGNORED_AFTER_REVOCATION else _refuse


REVOKED: Final = cast("FileSystem", _Revoked())
