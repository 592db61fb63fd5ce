"""Text for a terminal: the progress of long work, and the text of other users without control characters.

``cv sync`` imports this module, so it must not import typer, and loads the rest only to show progress.
"""

import os
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any, Final
lazy import shlex

lazy from rich import console, progress, text

from cloudverge_protocol.terminaltext import clean as clean
lazy from cloudverge_client.words.pendingwork import pending_in_words

PLAIN_EVERY_S: Final = 5.0

Status = dict[str, Any]


def quoted(word: str) -> str:
    """A word of a command that the user may paste into a shell, with printable characters only."""
    if word.isprintable():
        return shlex.quote(word)
    return "$'" + repr(b'"' + os.fsencode(word))[3:]  # with this quote in front, repr escapes the other kind


def show(
    answers: Iterable[Status],
    label: str = "still to upload",
    left: Callable[[Status], str] | None = None,
) -> Status:
    """Wait for a transfer, and show what is ``left``, by default the unsent changes. Returns the last answer.

    Prints nothing if the transfer ends at once.
    """
    return (_show_live if sys.stderr.isatty() else _show_plainly)(
        answers, lambda each: clean(f"{label}: {(left or pending_in_words)(each)}")
    )


def _show_live(answers: Iterable[Status], in_words: Callable[[Status], str]) -> Status:
    status: Status = {}
    with console.Console(stderr=True).status("waiting") as line:
        for status in answers:
            line.update(text.Text(in_words(status)))  # brackets in a name are no markup
    return status


def _show_plainly(answers: Iterable[Status], in_words: Callable[[Status], str]) -> Status:
    status: Status = {}
    said_at = time.monotonic()
    for status in answers:
        if time.monotonic() - said_at > PLAIN_EVERY_S and not status.get("done"):
            print(in_words(status), file=sys.stderr)
            said_at = time.monotonic()
    return status


def with_bar(answers: Iterable[Status]) -> Status:
    """The last of a mount's answers. On a terminal, a bar shows the ``progress`` in those before it."""
    answer: Status = {}
    with ExitStack() as stack:
        update = None
        for answer in answers:
            if answer.keys() == {"progress"} and sys.stderr.isatty():
                update = update or stack.enter_context(_bar())
                update(answer["progress"])
    return answer


@contextmanager
def _bar() -> Iterator[Callable[[Status], None]]:
    columns = progress.TextColumn("{task.description}"), progress.BarColumn(), progress.MofNCompleteColumn()
    with progress.Progress(*columns, console=console.Console(stderr=True), transient=True) as bar:
        tasks: dict[str, progress.TaskID] = {}

        def update(told: Status) -> None:
            if told["work"] not in tasks:
                while tasks:
                    bar.remove_task(tasks.popitem()[1])
                tasks[told["work"]] = bar.add_task(told["work"], total=None)
            total = max(told["total"], told["done"]) if told["total"] else None
            bar.update(tasks[told["work"]], completed=told["done"], total=total)

        yield update
