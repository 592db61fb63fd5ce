"""``cv full-disk``: shows and chooses whether full disks delete history early. The metaserver stores the choice."""

from enum import StrEnum
from typing import Annotated, Final

import msgspec
import typer

from cloudverge_embedded.nodes import AsJson
from cloudverge_embedded.operatorclient import ClusterFolder, RunningCluster

_PATH: Final = "servers/full-disk"


class Choice(StrEnum):
    """The argument of the command."""

    KEEP = "keep-history"
    DELETE = "delete-history"
    RETRY = "retry"


class _Rule(msgspec.Struct, frozen=True):
    keeps_history: bool
    stopped_servers: list[int]


def full_disk(
    choice: Annotated[
        Choice | None,
        typer.Argument(
            metavar="CHOICE", help="keep-history, delete-history or retry.", show_default="show it"
        ),
    ] = None,
    as_json: AsJson = False,
    folder: ClusterFolder = None,
) -> None:
    """Show or choose whether full disks delete the trash and earlier versions early.

    With delete-history, the default, they go in steps while that makes room. With keep-history they stay, and a
    full disk refuses new contents until you free space. After a step has made no room, retry allows another one.
    """
    cluster = RunningCluster(folder)
    if choice is None:
        rule = cluster.metaserver("GET", _PATH, _Rule)
    elif choice == Choice.RETRY:
        rule = cluster.metaserver("POST", f"{_PATH}/retry", _Rule)
    else:
        rule = cluster.metaserver("PUT", _PATH, _Rule, {"keeps_history": choice == Choice.KEEP})
    typer.echo(msgspec.json.encode(rule).decode() if as_json else _in_words(rule))


def _in_words(rule: _Rule) -> str:
    words = (
        "full disks keep the trash and earlier versions, and refuse new contents until you free space"
        if rule.keeps_history
        else "full disks delete the oldest trash and earlier versions in steps, while that makes room"
    )
    if not rule.stopped_servers:
        return words
    nodes = ", ".join(f"storage node {each}" for each in rule.stopped_servers)
    return (
        f"{words}. The last early deletion made no room on {nodes}, so the deletion has stopped there. "
        "Delete the snapshots of the file system, if it has any, and then run cv full-disk retry"
    )
