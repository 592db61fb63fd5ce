"""``cv doctor``: where the copies of a file are, and which files lack good ones."""

from typing import Final

import typer

from cloudverge_cli.commands.flags import AsJson, Cluster, Server, User, wish_of
from cloudverge_cli.commands.paths import find, locate_here, wish_for
from cloudverge_cli.commands.sharing import PathText
from cloudverge_cli.commands.tables import show, show_json
from cloudverge_cli.commands.terminal import clean
from cloudverge_client.account.answers import Health
from cloudverge_client.account.client import run
from cloudverge_client.account.serverapi import People
from cloudverge_client.words.units import show_when
from cloudverge_protocol.terminaltext import clean_lines

FEW_COPIES: Final = 3  # exit status, for scripts
UNREADABLE: Final = 4


def doctor(
    path: PathText, server: Server = "", cluster: Cluster = None, user: User = "", as_json: AsJson = False
) -> None:
    """Show where the copies of a file are, or which files in a folder lack good copies.

    The exit status is 0 if all copies are good, 3 if some are missing, and 4 if some bytes cannot be read now.
    """
    located = locate_here(path)

    async def ask(people: People) -> Health:
        return await people.health((await find(people, located)).ticket, located.path)

    health = run(wish_for(located, wish_of(server, cluster, user)), ask)
    if as_json:
        show_json(health)
    else:
        if health.servers:
            columns = {
                "SERVER": lambda each: (
                    f"bucket {each.bucket} by {each.address}" if each.bucket else each.address
                ),
                "STATE": lambda each: each.state,
                "COPIES": lambda each: f"{each.good} of {each.chunks}",
                "VERIFIED": lambda each: show_when(each.verified_at_s or None, never="not yet"),
            }
            show(health.servers, columns, as_json=False, none="")
        typer.echo(clean_lines("\n".join(in_words(health))))
    if health.files or not health.is_complete:
        raise typer.Exit(UNREADABLE if any(each.lost_bytes for each in health.files) else FEW_COPIES)


def in_words(health: Health) -> list[str]:
    """The result as lines for the user. Pure."""
    told = []
    if not health.is_complete:
        told = [
            "very many files of this space lack copies now, so some may be missing here: see cv nodes and cv repairs"
        ]
    elif health.has_unasked_chunks:
        told = [
            "this space is so large that only its chunks with the fewest known copies were checked: cv fsck checks all"
        ]
        if not health.files:
            return [*told, "the checked copies are good"]
    elif not health.files:
        moved = (
            ["what is in a bucket has its only copy there"]
            if any(each.bucket for each in health.servers)
            else []
        )
        return [*moved, "all copies are good"]
    for file in health.files:
        if file.lost_bytes:
            told.append(f"{clean(file.path)}: no server can give {file.lost_bytes:,} of its bytes")
        else:
            told.append(f"{clean(file.path)}: has too few good copies, and can be read")
    away = sorted({each.bucket for each in health.servers if each.bucket and each.state == "away"})
    if away and any(each.lost_bytes for each in health.files):
        told.append(
            f"the bucket {', '.join(away)} does not answer, and nothing in it counts as lost: cv nodes says why"
        )
    elif any(each.lost_bytes for each in health.files):
        told.append(
            "start the storage servers that are away (cv nodes); if none is, get these files from an off-site "
            "backup with cv export, or from a copy of your own"
        )
    elif health.files:
        told.append("the cluster makes new copies by itself (cv repairs)")
    return told
