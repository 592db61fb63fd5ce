"""``cv web``: opens the web page in a browser that is already signed in."""

import os
import webbrowser
from typing import Annotated
from urllib.parse import quote

import typer

from cloudverge_cli.commands.flags import Cluster, Server, User, wish_of
from cloudverge_cli.commands.paths import Located, find, locate_here, wish_for
from cloudverge_client.account.client import run
from cloudverge_client.account.serverapi import People
from cloudverge_client.account.webpage import entrance, web_url


def web(
    server: Server = "",
    cluster: Cluster = None,
    user: User = "",
    is_printed: Annotated[
        bool, typer.Option("--print", help="Print the address, which is valid once, for a minute.")
    ] = False,
    path: Annotated[
        str,
        typer.Argument(
            metavar="[PATH]", help="Open this path in a mount, or SPACE:PATH.", show_default=False
        ),
    ] = "",
    share: Annotated[bool, typer.Option("--share", help="Open the dialog that shares PATH.")] = False,
    link: Annotated[
        bool, typer.Option("--link", help="Print the lasting address of PATH, which gives nobody access.")
    ] = False,
) -> None:
    """Open your files in the browser, signed in."""
    if (share or link) and not path:
        raise typer.BadParameter(f"--{'share' if share else 'link'} needs a PATH")
    wish, located = wish_of(server, cluster, user), locate_here(path) if path else None

    async def ask(people: People) -> str:
        target = await _page_of(people, located) + ("?share" if share else "") if located else ""
        if link:
            return (await web_url(people)).rstrip("/") + target
        async with entrance(people, "browser") as (page, enter):
            return (
                str(page.base_url).rstrip("/") + enter + (f"&next={quote(target, safe='')}" if target else "")
            )

    address = run(wish_for(located, wish) if located else wish, ask)
    if is_printed or link or not webbrowser.open(address):
        typer.echo(address)


async def _page_of(people: People, located: Located) -> str:
    """The page of a file or folder, such as /files/1/Tax%20return. Raises Refused if there is none."""
    found = await find(people, located)
    place = f"g{located.grant}" if located.grant else found.space
    return f"/files/{place}/{quote(os.fsencode(located.path))}".rstrip("/")
