"""Runs the commands of actions, without a shell and without waiting for them."""

from collections.abc import Callable
from typing import Any, Final, TypeVar

from gi.repository import Gio, GLib  # type: ignore[import-not-found]

from .actions import Failed, Result, Steps

ACTIONS_MAX: Final = 8
COMMAND_MINUTES: Final = 30  # cv link and cv history first upload what is unsent

T = TypeVar("T")


class Runner:
    """Runs a few actions at a time."""

    def __init__(self) -> None:
        self._running = 0

    def run(self, steps: Steps[T], done: Callable[[T], None], failed: Callable[[str], None]) -> None:
        """Exactly one of the two functions is called."""
        if self._running >= ACTIONS_MAX:
            failed("too many commands of CloudVerge are running: try again when they have ended")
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
                failed("the answer of cv cannot be read: run cv install-helper --nautilus again")

        advance(None)


def _start(command: list[str], then: Callable[[Result], None]) -> None:
    try:
        process = Gio.Subprocess.new(
            command, Gio.SubprocessFlags.STDOUT_PIPE | Gio.SubprocessFlags.STDERR_PIPE
        )
    except GLib.Error as error:
        raise Failed(f"{error.message}: run cv install-helper --nautilus again") from None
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
            _, output, errors = process.communicate_finish(outcome)
        except GLib.Error as error:
            late = f"the command was stopped after {COMMAND_MINUTES} minutes: see cv status"
            then(Result(False, errors=(late if is_late else error.message).encode()))
        else:
            then(Result(process.get_successful(), output.get_data(), errors.get_data()))

    timer = GLib.timeout_add_seconds(COMMAND_MINUTES * 60, give_up)
    process.communicate_async(None, waiting, ended)
