"""Runs the commands of actions, without a shell and without waiting for them."""

import contextlib
import json
import signal
from collections.abc import Callable
from typing import Any, Final, TypeVar

from gi.repository import Gio, GLib  # type: ignore[import-not-found]

from .actions import ERROR_CHARS, Failed, Result, Steps, message_in
from .texts import _

ACTIONS_MAX: Final = 8
COMMAND_MINUTES: Final = 30  # cv link and cv history first upload what is unsent

T = TypeVar("T")


class Runner:
    """Runs a few actions at a time."""

    def __init__(self) -> None:
        self._running = 0

    @property
    def is_idle(self) -> bool:
        """Whether no command runs."""
        return not self._running

    def run(self, steps: Steps[T], done: Callable[[T], None], failed: Callable[[str], None]) -> None:
        """Exactly one of the two functions is called."""
        if self._running >= ACTIONS_MAX:
            failed(_("too many commands of CloudVerge are running: try again when they have ended"))
            return

        def advance(result: Result | None) -> None:
            self._running -= result is not None
            try:
                _start(next(steps) if result is None else steps.send(result), advance)
                self._running += 1
            except StopIteration as end:
                done(end.value)
            except Failed as error:
                failed(str(error))
            except ValueError:
                failed(
                    _("the answer of cv cannot be read: install the same version of all CloudVerge programs")
                )

        advance(None)


def _process(command: list[str], flags: int) -> Any:  # noqa: ANN401  GIO has no annotations
    try:
        return Gio.Subprocess.new(command, Gio.SubprocessFlags.STDOUT_PIPE | flags)
    except GLib.Error as error:
        raise Failed(_("%(reason)s: install CloudVerge again", reason=error.message)) from None


def _start(command: list[str], then: Callable[[Result], None]) -> None:
    process = _process(command, Gio.SubprocessFlags.STDERR_PIPE)
    waiting, is_late = Gio.Cancellable(), False

    def give_up() -> bool:
        nonlocal is_late
        is_late = True
        process.force_exit()
        waiting.cancel()
        return False

    def ended(_process: object, outcome: Any) -> None:  # noqa: ANN401  GIO has no annotations
        if not is_late:
            GLib.source_remove(timer)
        try:
            output, errors = process.communicate_finish(outcome)[1:]
        except GLib.Error as error:
            late = _("the command was stopped after %(count)s minutes: see cv status", count=COMMAND_MINUTES)
            then(Result(False, errors=(late if is_late else error.message).encode()))
        else:
            then(Result(process.get_successful(), output.get_data(), errors.get_data()))

    timer = GLib.timeout_add_seconds(COMMAND_MINUTES * 60, give_up)
    process.communicate_async(None, waiting, ended)


class Conversation:
    """A running ``cv login --json``. It reads secrets from a pipe, so no other user sees them in the process list.

    ``heard`` gets each step that the command announces. ``ended`` gets its error, or "". Raises Failed.
    """

    def __init__(
        self, command: list[str], heard: Callable[[dict[str, Any]], None], ended: Callable[[str], None]
    ) -> None:
        self._process = _process(command, Gio.SubprocessFlags.STDIN_PIPE | Gio.SubprocessFlags.STDERR_MERGE)
        self._lines = Gio.DataInputStream.new(self._process.get_stdout_pipe())
        self._heard, self._ended = heard, ended
        self._errors, self._is_cancelled = b"", False
        self._lines.read_line_async(GLib.PRIORITY_DEFAULT, None, self._read)

    def say(self, line: str) -> None:
        """Answer the next question. A pasted line end must not begin the answer to a further one."""
        with contextlib.suppress(GLib.Error):  # the command has ended, and ``ended`` tells why
            self._process.get_stdin_pipe().write_all(line.partition("\n")[0].encode() + b"\n", None)

    def cancel(self) -> None:
        """End the command. No function is called any more."""
        self._is_cancelled = True
        self._process.send_signal(signal.SIGTERM)

    def _read(self, _lines: object, outcome: object) -> None:
        # Only this variant tells an empty line from the end. cv escapes all bytes that are not UTF-8.
        try:
            line = self._lines.read_line_finish_utf8(outcome)[0]
        except GLib.Error:
            line = None
        if self._is_cancelled:
            return
        if line is None:
            self._process.wait_async(None, self._exited)
            return
        self._lines.read_line_async(GLib.PRIORITY_DEFAULT, None, self._read)
        if line.startswith('{"step": '):
            self._heard(json.loads(line))
        else:
            self._errors = (self._errors + line.encode() + b"\n")[-2 * ERROR_CHARS :]

    def _exited(self, _process: object, _outcome: object) -> None:
        if not self._is_cancelled:
            self._ended("" if self._process.get_successful() else message_in(self._errors))
