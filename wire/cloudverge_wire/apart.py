"""Reads the settings of a server in a short-lived child process, so that the server itself never loads pydantic.

A process cannot unload a library, and this one takes 6 MiB. The child runs ``arguments.parse``, so options, variables,
messages and exit codes are those of all servers.
"""

import os
import pickle
import pkgutil
import sys
from contextlib import suppress
from types import SimpleNamespace
from typing import NoReturn

from cloudverge_wire.earlystart import HOLD, wait_if_held


def parse_apart(kind: str) -> SimpleNamespace:
    """The fields and ``tls`` of the settings class ``kind`` ("module:Class"). Call it before threads start."""
    if "--help" in sys.argv or "-h" in sys.argv:  # no server follows, and a caller may collect the text
        raise SystemExit(_settings_or_exit_code(kind))
    reading, writing = os.pipe()
    if (child := os.fork()) == 0:
        os.close(reading)
        _answer(kind, writing)
    os.close(writing)
    with open(reading, "rb") as pipe:
        answer = pipe.read()
    with suppress(ChildProcessError):  # if our parent has left SIGCHLD ignored, the kernel reaps the child
        os.waitpid(child, 0)
    wait_if_held()
    outcome = pickle.loads(answer) if answer else "the settings could not be read"  # noqa: S301 - from our own child
    if not isinstance(outcome, SimpleNamespace):
        raise SystemExit(outcome)
    return outcome


def _answer(kind: str, pipe: int) -> NoReturn:
    """The child must never return, or it would become a second server."""
    try:
        with open(pipe, "wb") as parent:
            pickle.dump(_settings_or_exit_code(kind), parent)
        print(end="", flush=True)  # this also works if the process has no stdout
    except BrokenPipeError:
        pass  # the parent or the reader of the help has ended
    except Exception:
        sys.excepthook(*sys.exc_info())
    finally:
        os._exit(0)


def _settings_or_exit_code(kind: str) -> object:
    from cloudverge_wire.arguments import parse

    os.environ.pop(HOLD, None)  # the parent waits instead
    try:
        settings = parse(pkgutil.resolve_name(kind))
    except SystemExit as end:
        return end.code
    return SimpleNamespace(**dict(settings), tls=settings.tls)
