"""Text for a terminal: the progress of an upload, and the text of other users without control characters.

``cvumount`` imports this module, so it must not import typer.
"""

import sys
import time
from collections.abc import Iterable
from typing import Any, Final

from cloudverge_mount.process.pendingwork import pending_in_words

PLAIN_EVERY_S: Final = 5.0


def clean(text: str) -> str:
    """The text with its control characters escaped, and the bytes of file names that are not UTF-8. Pure."""
    return "".join(each if each.isprintable() else _escape(each) for each in text)


def _escape(letter: str) -> str:
    is_byte = "\udc80" <= letter <= "\udcff"
    return f"\\x{ord(letter) & 0xFF:02x}" if is_byte else letter.encode("unicode_escape").decode()


def show(answers: Iterable[dict[str, Any]]) -> dict[str, Any]:
    """Wait for a sync to end, and show its progress. Prints nothing if it ends at once. Returns the last answer."""
    return _show_live(answers) if sys.stderr.isatty() else _show_plainly(answers)


def _show_live(answers: Iterable[dict[str, Any]]) -> dict[str, Any]:
    from rich.console import Console  # slow to import, and needed only on a terminal

    status: dict[str, Any] = {}
    with Console(stderr=True).status("uploading") as line:
        for status in answers:
            line.update(f"still to upload: {pending_in_words(status)}")
    return status


def _show_plainly(answers: Iterable[dict[str, Any]]) -> dict[str, Any]:
    status: dict[str, Any] = {}
    said_at = time.monotonic()
    for status in answers:
        if time.monotonic() - said_at > PLAIN_EVERY_S and not status.get("done"):
            print(f"still to upload: {pending_in_words(status)}", file=sys.stderr)
            said_at = time.monotonic()
    return status
