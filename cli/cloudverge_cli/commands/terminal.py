"""Text for a terminal: the progress of an upload, and the text of other users without control characters.

``cvumount`` imports this module, so it must not import typer.
"""

import sys
import time
from collections.abc import Callable, Iterable
from typing import Any, Final

from cloudverge_client.words.pendingwork import pending_in_words
from cloudverge_protocol.terminaltext import clean as clean

PLAIN_EVERY_S: Final = 5.0

Status = dict[str, Any]


def show(
    answers: Iterable[Status],
    label: str = "still to upload",
    left: Callable[[Status], str] = pending_in_words,
) -> Status:
    """Wait for a transfer, and show what is ``left``. Prints nothing if it ends at once. Returns the last answer."""
    return (_show_live if sys.stderr.isatty() else _show_plainly)(
        answers, lambda each: clean(f"{label}: {left(each)}")
    )


def _show_live(answers: Iterable[Status], in_words: Callable[[Status], str]) -> Status:
    from rich.console import Console  # slow to import, and needed only on a terminal
    from rich.text import Text

    status: Status = {}
    with Console(stderr=True).status("waiting") as line:
        for status in answers:
            line.update(Text(in_words(status)))  # brackets in a name are no markup
    return status


def _show_plainly(answers: Iterable[Status], in_words: Callable[[Status], str]) -> Status:
    status: Status = {}
    said_at = time.monotonic()
    for status in answers:
        if time.monotonic() - said_at > PLAIN_EVERY_S and not status.get("done"):
            print(in_words(status), file=sys.stderr)
            said_at = time.monotonic()
    return status
