"""Shows on a terminal how far a long step is."""

import sys
from typing import Self

lazy from rich import console, progress  # commands are loaded with rich hidden


class Progress:
    """The progress display of one command. Any thread may call ``add``."""

    def __init__(self) -> None:
        self._bar = progress.Progress(
            *progress.Progress.get_default_columns(),
            progress.DownloadColumn(binary_units=True),
            console=console.Console(stderr=True),
            transient=True,
            redirect_stdout=False,  # stdout can be a file
            disable=not sys.stderr.isatty(),
        )
        self._step = self._bar.add_task("", visible=False)

    def begin(self, step: str, total_bytes: int = 0) -> None:
        """Start the next step."""
        self._bar.remove_task(self._step)
        self._step = self._bar.add_task(step, total=total_bytes or None)

    def add(self, size_bytes: int) -> None:
        """Count these bytes as done."""
        self._bar.advance(self._step, size_bytes)

    def __enter__(self) -> Self:
        self._bar.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._bar.stop()
