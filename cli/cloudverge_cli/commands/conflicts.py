"""``cv conflicts``: files that this device and another one have changed at the same time."""

from pathlib import Path
from typing import Annotated

import typer

from cloudverge_cli.commands.syncing import mounts_of
from cloudverge_cli.commands.tables import say, show
from cloudverge_client.journal.conflictlist import UNMOVED, Conflict, ConflictList
from cloudverge_client.words.units import show_when
from cloudverge_protocol.plurals import count_in_words


def _yours(mountpoint: str, conflict: Conflict) -> str:
    if conflict.yours:
        return mountpoint + conflict.yours + conflict.damage()
    return UNMOVED if conflict.is_unmoved else "deleted: kept, it was changed"


def conflicts(
    path: Annotated[
        Path | None, typer.Argument(metavar="PATH", readable=False, help="Only the mount with this path.")
    ] = None,
    done: Annotated[bool, typer.Option("--done", help="You have looked at them: clear the list.")] = False,
    as_json: Annotated[bool, typer.Option("--json", help="Print a JSON array.")] = False,
) -> None:
    """List files that this device has changed offline while another one changed them, too."""
    found: list[tuple[str, Conflict]] = []
    for record in (each for each in mounts_of(path, idle=True) if each.cache_dir):
        listed = ConflictList(Path(record.cache_dir))
        found += [(record.mountpoint, conflict) for conflict in listed.read()]
        if listed.is_full():
            say(
                f"the list of conflicts of {record.mountpoint} is full, so later ones are only in the log of the "
                "mount: cv conflicts --done makes room"
            )
        if done:
            listed.clear()
    if done:
        typer.echo(f"{count_in_words(len(found), 'conflict')} cleared; no file was changed")
        return
    columns = {
        "WHEN": lambda row: show_when(row[1].at),
        "FILE": lambda row: row[0] + row[1].path,
        "YOUR VERSION": lambda row: _yours(*row),
    }
    show(found, columns, as_json=as_json, none="there are no conflicts on this device")
