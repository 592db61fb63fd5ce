"""``cv web``: opens the web page in a browser that is already signed in."""

import os
import socket
import webbrowser
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Annotated
from urllib.parse import quote

import httpx
import typer

from cloudverge_cli.commands.flags import Cluster, Server, User, wish_of
from cloudverge_cli.commands.paths import Located, find, locate_here, wish_for
from cloudverge_client.account.client import run
from cloudverge_client.account.serverapi import People
from cloudverge_client.servers.httpways import way_to_front
from cloudverge_client.servers.route import RoutedTls
from cloudverge_protocol.errors import Code, Refused, Unavailable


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
            return (await _web_url(people)).rstrip("/") + target
        async with _entrance(people, "browser") as (page, enter):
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


async def _web_url(people: People) -> str:
    if not (url := await people.web_url()):
        raise Refused(Code.NOT_FOUND, f"{people.where} has no web page: run cv down and cv up --web there")
    return url


@asynccontextmanager
async def signed_in(people: People) -> AsyncIterator[httpx.AsyncClient]:
    """The web page, for a command that uses it like a browser."""
    async with _entrance(people, f"cv thumbnails {os.getpid()}") as (page, path):
        await page.get(path)
        try:
            yield page
        finally:
            await page.post("/sign-out", headers={"origin": str(page.base_url).rstrip("/")})


@asynccontextmanager
async def _entrance(people: People, device: str) -> AsyncIterator[tuple[httpx.AsyncClient, str]]:
    """The web page, and the path that signs a new device in, once."""
    url = await _web_url(people)
    tokens = await people.add_device(f"{device} on {socket.gethostname()[:38]}")
    form = {"user": people.sign_in.user, "refresh_token": tokens.refresh_token}
    trusted = people.tls()
    if trusted is not None:
        trusted.load_default_certs()  # the page may have a certificate that all browsers trust
    way = way_to_front(trusted.outer) if isinstance(trusted, RoutedTls) and url == trusted.route.url else None
    try:
        async with httpx.AsyncClient(
            base_url=url, verify=trusted or True, transport=way, trust_env=False, timeout=30
        ) as page:
            answer = (await page.post("/handover", data=form)).raise_for_status()
            yield page, f"/enter?code={quote(answer.json()['code'])}"
    except httpx.HTTPError as error:
        raise Unavailable(Code.UNREACHABLE, f"the web page at {url} does not answer: {error}") from None
