"""``cv search``: finds files by their names or contents, in all spaces and shared folders of the user."""

import os
import stat
import sys
from collections.abc import Callable, Mapping, Sequence
from typing import Annotated, Any

import typer

from cloudverge_cli.commands.flags import AsJson, Cluster, Server, User, wish_of
from cloudverge_cli.commands.searchpage import Document, Visit, visit_page
from cloudverge_cli.commands.tables import say, show, table
from cloudverge_cli.commands.terminal import clean
from cloudverge_client.account.answers import Grant, Indexed, Listed, Space
from cloudverge_client.account.client import run
from cloudverge_client.account.everywhere import ask_everywhere, places_of
from cloudverge_client.account.serverapi import People
from cloudverge_client.words.pendingwork import size_in_words
from cloudverge_client.words.placenames import names_of
from cloudverge_client.words.units import show_when
from cloudverge_protocol.errors import Code, Refused, Unavailable
from cloudverge_protocol.typed import folded, words_of

QUERY_CHARS_MAX = 255

Row = Mapping[str, Any]
Columns = Mapping[str, Callable[[Row], str]]


def search(
    words: Annotated[list[str], typer.Argument(metavar="WORD", help="Parts of the name, in any order.")],
    server: Server = "",
    cluster: Cluster = None,
    user: User = "",
    as_json: AsJson = False,
    contents: Annotated[
        bool, typer.Option("--contents", help="Also find documents that contain the words.")
    ] = False,
) -> None:
    """Find files and folders by their names, in all your spaces and shared folders.

    Case and accents do not matter. Changes that a mount has not uploaded yet are not found.
    With --contents, documents follow the names, and a terminal shows the text around each match.
    It also has the web server index the waiting files of the spaces that you own or may edit.
    """
    text = " ".join(words)
    if not words_of(text):
        raise Refused(Code.INVALID, "name a word to search for, such as: cv search tax 2025")
    if len(text) > QUERY_CHARS_MAX:
        raise Refused(
            Code.INVALID, f"a search has at most {QUERY_CHARS_MAX} characters: leave some words out"
        )

    run(
        wish_of(server, cluster, user),
        lambda people: _search(people, text, contents=contents, as_json=as_json),
    )


async def _search(people: People, text: str, *, contents: bool, as_json: bool) -> None:
    places = await places_of(people)
    names = names_of(places, people.sign_in.user, bare_teams=as_json)  # scripts compare these names
    answers = await ask_everywhere(people, places, lambda ticket: people.matches(ticket, text))
    rows, documents, visit = _rows(names, answers), [], Visit()
    is_terminal = sys.stdout.isatty() and not as_json
    matching: dict[int, Document] = {}  # by the number of the row
    if contents:
        documents = await ask_everywhere(people, places, lambda ticket: people.documents(ticket, text))
        with_words, by_name = _rows(names, documents), rows
        rows = [row | {"match": "name"} for row in by_name]
        rows += [row | {"match": "contents"} for row in with_words if row not in by_name]
        matching = _documents_among(rows, with_words, dict(zip(names, places, strict=True)))
        wanted = list(matching.values()) if is_terminal else []
        visit = await visit_page(
            people, text, wanted, indexes=any(map(_may_index, places, documents, strict=False))
        )
    columns = _columns(contents=contents)
    if is_terminal and matching:
        _show_with_contexts(rows, columns, dict(zip(matching, visit.contexts, strict=False)))
        if len(visit.contexts) < len(matching):
            reason = visit.trouble or "add a word to find fewer"
            say(
                f"the text around the match is shown for {len(visit.contexts)} of {len(matching)} documents: {reason}"
            )
    else:
        what = "name or indexed document" if contents else "name"
        show(rows, columns, as_json=as_json, none=f"no {what} contains {' and '.join(words_of(text))}")
    if not (rows or contents or as_json):
        say("add --contents to search inside documents, too")
    if any(answer and not answer.is_complete for answer in (*answers, *documents)):
        say("more files may match: add a word, or search again in a minute")
    if any(answer and answer.waiting for answer in documents):
        say(f"some files are not indexed yet: {_about_indexing(visit)}")
    _check(names, answers, documents)


def _columns(*, contents: bool) -> Columns:
    return {
        "IN": lambda row: row["place"],
        "SIZE": lambda row: "" if row["kind"] == "folder" else size_in_words(row["size"]),
        "CHANGED": lambda row: show_when(row["mtime"]),
        **({"MATCH": lambda row: row["match"]} if contents else {}),
        "PATH": lambda row: row["path"] + "/" * (row["kind"] == "folder"),
    }


def _may_index(place: Space | Grant, answer: Indexed | None) -> bool:
    """Whether files may wait there, and the user has the right to index them."""
    is_manager = isinstance(place, Space) and place.role != "reader"
    return (
        is_manager and answer is not None and answer.is_on and bool(answer.waiting or not answer.is_complete)
    )


def _about_indexing(visit: Visit) -> str:
    if visit.is_indexing:
        return "indexing has started in the spaces that you may change, so search again in a minute"
    if visit.trouble:
        return f"indexing needs the web server, but {visit.trouble}"
    return "indexing runs while an owner or editor uses the web page (cv web)"


def _documents_among(
    rows: Sequence[Row], with_words: Sequence[Row], places: Mapping[str, Space | Grant]
) -> dict[int, Document]:
    found = {(row["place"], row["path"]) for row in with_words}
    return {
        number: Document(places[row["place"]], os.fsencode(row["path"]))
        for number, row in enumerate(rows)
        if (row["place"], row["path"]) in found
    }


def _show_with_contexts(rows: Sequence[Row], columns: Columns, contexts: Mapping[int, Sequence[str]]) -> None:
    """The table, with the text of a document below its row. Other users have written that text."""
    cells = [[clean(column(row)) for column in columns.values()] for row in rows]
    head, *lines = table([list(columns), *cells]).split("\n")
    typer.echo(head)
    for number, line in enumerate(lines):
        typer.echo(line)
        if parts := [clean(part) for part in contexts.get(number, ())]:
            parts[1::2] = [typer.style(part, bold=True) for part in parts[1::2]]
            typer.echo("    " + "".join(parts))


def _check(
    names: Sequence[str], answers: Sequence[Listed | None], documents: Sequence[Indexed | None]
) -> None:
    """Raise an error if the results are only a part."""
    if any(answer and not answer.is_on for answer in documents):
        raise Refused(
            Code.NOT_SUPPORTED,
            "only names were searched: an administrator can turn on the search in contents "
            "on the web page, under Administration, Search",
        )
    if failed := _failed(names, answers):
        raise Unavailable(Code.UNAVAILABLE, f"{failed} could not be searched: try again")
    if documents and (failed := _failed(names, documents)):
        raise Unavailable(
            Code.UNAVAILABLE,
            f"the contents of {failed} could not be searched: try again",
        )


def _failed(names: Sequence[str], answers: Sequence[Listed | None]) -> str:
    return ", ".join(name for name, answer in zip(names, answers, strict=True) if answer is None)


def _rows(names: Sequence[str], answers: Sequence[Listed | None]) -> list[dict[str, Any]]:
    return [
        {
            "place": name,
            "path": os.fsdecode(b"/".join(each.names)),
            "kind": "folder" if stat.S_ISDIR(each.mode) else "file",
            "size": each.size,
            "mtime": each.mtime_ns // 10**9,
        }
        for name, answer in zip(names, answers, strict=True)
        if answer is not None
        for each in sorted(answer.files, key=lambda each: folded(os.fsdecode(b"/".join(each.names))))
    ]
