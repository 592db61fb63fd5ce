"""Finds the installed verbs and their help, and loads one of them.

A verb is a function, or a group of verbs: a typer app at the top of a module, ``NAME = typer.Typer(help="...")``. The
help for the list of commands is the first line of the function's docstring or of the app's ``help``.

Only ``Verb.load`` may import the module of a verb. Every run of ``cv`` imports this module, so its slow imports are
lazy.
"""

from collections.abc import Callable, Iterable
from typing import Any, NamedTuple
lazy from importlib.metadata import EntryPoint

lazy import typer

from cloudverge_protocol.loading import load
lazy from cloudverge_cli.summaries import summary_of

GROUP = "cloudverge.verbs"


class Verb(NamedTuple):
    """One verb of ``cv``: its name, and the function or group that implements it."""

    name: str
    module: str
    function: str

    def summary(self) -> str:
        """The first line of its help; "" if its source cannot be read."""
        return summary_of(self.module, self.function)

    def load(self) -> Callable[..., Any] | typer.Typer:
        """Import the function or group; raises ModuleNotFoundError if a library it needs is missing."""
        found = getattr(load(self.module), self.function)
        if not callable(found):
            raise TypeError(f"{self.module}:{self.function} is not a function")
        return found  # type: ignore[no-any-return]


def installed_verbs(entries: Iterable[EntryPoint] | None = None) -> dict[str, Verb]:
    """All installed verbs by name, in alphabetical order."""
    found = load("importlib.metadata").entry_points(group=GROUP) if entries is None else entries
    verbs = (Verb(entry.name, entry.module, entry.attr) for entry in found)
    return {verb.name: verb for verb in sorted(verbs, key=lambda verb: verb.name)}
