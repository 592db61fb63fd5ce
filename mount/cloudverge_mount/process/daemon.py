"""Moves the mount to the background: a child process serves it, and the parent waits until it is mounted.

The child closes all descriptors of the caller. Otherwise, a caller that reads the output to its end would wait until
the mount ends. The child leads its own session, works in the root folder, and writes its output to the log.
"""

import json
import os
import sys
from collections.abc import Callable
from pathlib import Path
from typing import NoReturn

from cloudverge_protocol.errors import CloudVergeError, Code, Unavailable, file_error, make_error


class Announcer:
    """Sends one answer to the waiting parent."""

    def __init__(self, fd: int) -> None:
        self._fd = fd

    def say(self, **answer: object) -> None:
        """Send the answer, so that the parent continues."""
        if self._fd >= 0:
            os.write(self._fd, json.dumps(answer).encode())
            os.close(self._fd)
            self._fd = -1

    def mounted(self) -> None:
        """Report that the space is mounted."""
        self.say(mounted=True)

    def failed(self, error: CloudVergeError) -> None:
        """Report that mounting failed."""
        self.say(code=int(error.code), message=error.message)


def in_background(
    serve: Callable[[Announcer], None], kept_fd: int = -1, meanwhile: Callable[[], None] = lambda: None
) -> None:
    """Run ``serve`` in a child process. Returns when it reports success; raises the error that it reports.

    The child keeps the descriptor ``kept_fd``. ``meanwhile`` runs only in the parent, before it waits.
    """
    read_fd, write_fd = os.pipe()
    sys.stdout.flush()
    sys.stderr.flush()
    if os.fork() == 0:
        _become_daemon(write_fd, kept_fd)
        _serve_and_exit(serve, Announcer(write_fd))
    os.close(write_fd)
    with open(read_fd, "rb") as pipe:
        meanwhile()
        said = pipe.read()
    if not said:
        raise Unavailable(
            Code.INTERNAL, "the mount process ended while it started: try again with --foreground to see why"
        )
    answer = json.loads(said)
    if not answer.get("mounted"):
        raise make_error(answer["code"], answer["message"])


def _become_daemon(answer_fd: int, kept_fd: int) -> None:
    os.setsid()
    os.chdir("/")
    null = os.open(os.devnull, os.O_RDWR)
    for fd in (0, 1, 2):
        os.dup2(null, fd)
    for fd in map(int, os.listdir("/proc/self/fd")):
        if fd > 2 and fd not in (answer_fd, kept_fd):
            try:
                os.close(fd)
            except OSError:
                pass  # the descriptor of the listing itself
    os.set_inheritable(answer_fd, False)


def _serve_and_exit(serve: Callable[[Announcer], None], announcer: Announcer) -> NoReturn:
    code = 1
    try:
        serve(announcer)
        code = 0
    except CloudVergeError as error:
        announcer.failed(error)
    except OSError as error:
        announcer.failed(file_error(error))
    except BaseException as error:
        announcer.say(code=int(Code.INTERNAL), message=f"the mount process failed: {error!r}")
        raise
    finally:
        os._exit(code)


def log_file(cache_folder: Path) -> Path:
    """The log of the background process."""
    return cache_folder / "mount.log"
