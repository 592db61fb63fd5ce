"""``cv who``, ``cv why`` and ``cv log``: the users who can reach a path, the rules for that, and its history."""

import time
from dataclasses import asdict
from typing import Annotated

import typer
from msgspec.structs import replace

from cloudverge_cli.commands.flags import AsJson, Cluster, Server, User, wish_of
from cloudverge_cli.commands.grantedpaths import placed
from cloudverge_cli.commands.knownusers import complete_user
from cloudverge_cli.commands.paths import Found, find, locate_here, refuse_in_grant, wish_for
from cloudverge_cli.commands.sharing import PathText
from cloudverge_cli.commands.tables import say, show, show_json
from cloudverge_cli.commands.terminal import clean
from cloudverge_client.account.answers import Grant, Log, LogEntry, Member
from cloudverge_client.account.client import run
from cloudverge_client.account.serverapi import People
from cloudverge_client.words.loglines import concerning, merged
from cloudverge_client.words.reach import UPLOADERS, Reach, Verdict, who_reaches
from cloudverge_client.words.reach import why as why_reaches
from cloudverge_client.words.rightsentences import Naming, people_named
from cloudverge_client.words.sentences import sentences_of
from cloudverge_client.words.units import show_when
from cloudverge_host.caps import cap
from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.terminaltext import clean_lines

NEWEST = 50
PAGE_MAX = cap(500, tiny=3)  # entries; the server refuses more
RIGHTS_PAGE_MAX = cap(1000, tiny=3)
ENTRIES_MAX = 5000  # from which the sentences are made


async def _rules(people: People, found: Found) -> tuple[list[Member], list[Grant], bool]:
    """Members and grants of the space. False: the server may hide grants by others from this user."""
    members = await people.members(found.space)
    grants = [
        each for each in await people.grants() if each.space == found.space and each.direction == "given"
    ]
    return members, grants, found.ticket.role == "owner"


def who(
    path: PathText, server: Server = "", cluster: Cluster = None, user: User = "", as_json: AsJson = False
) -> None:
    """Show who can reach a path, and why.

    A disabled account keeps its rights, so it is listed, although it cannot sign in.
    """
    located = locate_here(path)
    refuse_in_grant(located)

    async def ask(people: People) -> None:
        found = await find(people, located)
        members, grants, complete = await _rules(people, found)
        grants = await placed(people, [each for each in grants if each.root in found.chain])
        columns = {
            "WHO": lambda each: each.who,
            "MAY": _may,
            "BY": lambda each: each.rule,
        }
        reaching = who_reaches(members, grants, found.chain, time.time())
        show(reaching, columns, as_json=as_json, none="no user can reach this path")
        _say_if_partial(complete)

    run(wish_for(located, wish_of(server, cluster, user)), ask)


def why(
    path: PathText,
    whom: Annotated[
        str, typer.Argument(metavar="USER", help="The user's name.", autocompletion=complete_user)
    ],
    server: Server = "",
    cluster: Cluster = None,
    user: User = "",
    as_json: AsJson = False,
) -> None:
    """Show why a user can or cannot reach a path.

    A disabled account keeps its rights, although it cannot sign in.
    """
    located = locate_here(path)
    refuse_in_grant(located)

    async def ask(people: People) -> None:
        found = await find(people, located)
        members, grants, complete = await _rules(people, found)
        grants, own = await placed(people, grants), {each.id for each in await people.spaces()}
        teams = {
            team: whom in [each.user for each in await people.members(team) if not each.deleted]
            for team in own & {each.team for each in grants}
        }
        verdict = why_reaches(whom, members, grants, found.chain, time.time(), teams)
        if as_json:
            show_json(asdict(verdict) | {"may_read": verdict.may, "may_write": verdict.may_write})
        else:
            typer.echo(clean_lines(_in_words(verdict, found.path), [found.path]))
        _say_if_partial(complete)

    run(wish_for(located, wish_of(server, cluster, user)), ask)


def _in_words(verdict: Verdict, path: str) -> str:
    if verdict.may:
        right = "read and change" if verdict.may_write else "read"
        lines = [f"{verdict.user} may {right} {path}:"]
        lines += [f"  as {each.role}: {each.rule}" for each in verdict.allowed]
    else:
        lines = [f"{verdict.user} cannot reach {path}:"]
    lines += [f"  {each}" for each in verdict.looked_at]
    return "\n".join(clean(line) for line in lines)


def _may(reach: Reach) -> str:
    if reach.who == UPLOADERS:
        return "add files"
    return {"owner": "own", "editor": "read, write", "reader": "read"}.get(reach.role, reach.role)


def _say_if_partial(complete: bool) -> None:
    if not complete:
        say("you see only your own grants and links; an owner of the space sees all")


def log(
    path: PathText,
    limit: Annotated[
        int, typer.Option("--limit", metavar="N", min=1, max=1000, help="How many lines to show.")
    ] = NEWEST,
    server: Server = "",
    cluster: Cluster = None,
    user: User = "",
    as_json: AsJson = False,
) -> None:
    """Show who changed a path or the rights to it, and from which device; newest first."""
    located = locate_here(path)
    refuse_in_grant(located)

    async def ask(people: People) -> None:
        found = await find(people, located, departed=True)
        files = await _files_log(people, found, limit if as_json else ENTRIES_MAX, 0 if as_json else limit)
        _, grants, _ = await _rules(people, found)
        reaching = [each for each in grants if each.root in found.chain]
        numbers = {each.id for each in reaching}
        rights = await _rights_log(people, found, numbers, limit)
        if as_json:
            intact = {"files": files.intact, "rights": rights.intact}
            show_json({"entries": merged(files, rights, found.path, reaching, limit), "intact": intact})
        else:
            wanted = concerning(rights.entries, found.path, numbers)
            _show_sentences(files, wanted, limit, await _naming(people, found.space))
        _say_if_broken(files, rights)

    run(wish_for(located, wish_of(server, cluster, user)), ask)


async def _pages(people: People, found: Found, limit: int, sentences: int, *, below: bool) -> Log:
    """As many pages as ``limit`` entries take: a server looks through so much of a large log at a time.

    ``sentences``, unless 0: fewer entries are enough if they make so many.
    """
    entries: list[LogEntry] = []
    intact, before = True, None
    while True:
        page = await people.files_log(
            found.ticket,
            found.thing.ino,
            below=below,
            before=before,
            limit=min(PAGE_MAX, limit - len(entries)),
        )
        entries += page.entries
        intact, before = intact and page.intact, page.next
        if before is None or len(entries) >= limit or 0 < sentences < len(sentences_of(entries, ())):
            return Log(entries, intact, before)


async def _rights_log(people: People, found: Found, numbers: set[int], limit: int) -> Log:
    """As many pages as it takes to find ``limit`` changes that concern the path."""
    entries: list[LogEntry] = []
    intact = True
    while True:
        page = await people.rights_log(found.space, RIGHTS_PAGE_MAX, entries[-1].seq if entries else None)
        entries += page.entries
        intact = intact and page.intact
        if len(page.entries) != RIGHTS_PAGE_MAX or len(concerning(entries, found.path, numbers)) >= limit:
            return Log(entries, intact)


async def _files_log(people: People, found: Found, limit: int, sentences: int) -> Log:
    try:
        below = found.thing.kind == "folder"
        return await _pages(people, found, limit, sentences, below=below)
    except Refused as error:
        if error.code != Code.NOT_FOUND:
            raise
        return Log([])  # the space has never been mounted


_LOG_COLUMNS = {
    "WHEN": lambda line: show_when(line.at),
    "DEVICE": lambda line: line.device,
    "WHAT": lambda line: line.text,
}


async def _naming(people: People, space: int) -> Naming:
    names = people_named(await people.suggested(me=True))
    return Naming(names, any(each.id == space and each.kind == "team" for each in await people.spaces()))


def _show_sentences(files: Log, rights: list[LogEntry], limit: int, naming: Naming) -> None:
    entries = files.entries
    if entries and files.next is not None:
        entries = [*entries[:-1], replace(entries[-1], is_cut=True)]
    show(
        sentences_of(entries, rights, naming)[:limit],
        _LOG_COLUMNS,
        as_json=False,
        none="there are no changes",
    )
    if len(entries) == ENTRIES_MAX and files.next is not None:
        say(
            f"only the last {ENTRIES_MAX} changes of files were read: name a path further down to see older ones"
        )


def _say_if_broken(files: Log, rights: Log) -> None:
    for name, told in (("files", files), ("rights", rights)):
        if not told.intact:
            say(f"the log of {name} is not intact: entries were changed or removed in the database")
