"""The output of commands: tables for people, JSON for programs.

Names, paths and labels come from other users, so each cell passes through ``clean``.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Final

import typer

from cloudverge_cli.commands.terminal import clean
from cloudverge_protocol import jsontext

GAP: Final = "  "


def show[T](
    rows: Sequence[T], columns: Mapping[str, Callable[[T], object]], *, as_json: bool, none: str
) -> None:
    """Print rows as a table, or as a JSON array with all their fields. ``none`` is the text for no rows."""
    if as_json:
        show_json(rows)
    elif not rows:
        typer.echo(clean(none))
    else:
        cells = [[_cell(column(row)) for column in columns.values()] for row in rows]
        typer.echo(table([list(columns), *cells]))


def show_json(thing: object) -> None:
    """Print one JSON value."""
    typer.echo(jsontext.encode(thing).decode())


def say(text: str) -> None:
    """Print a message for the user on stderr, so that a pipe gets only the result."""
    typer.echo(clean(text), err=True)


def table(lines: Sequence[Sequence[str]]) -> str:
    """Lines of cells, aligned. Pure."""
    widths = [max(len(line[column]) for line in lines) for column in range(len(lines[0]))]
    padded = (GAP.join(cell.ljust(width) for cell, width in zip(line, widths, strict=True)) for line in lines)
    return "\n".join(line.rstrip() for line in padded)


def _cell(value: object) -> str:
    if value is None:
        return ""
    if isinstance(value, bool):
        return "yes" if value else "no"
    return clean(str(value))
