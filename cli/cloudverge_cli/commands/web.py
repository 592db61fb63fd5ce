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
) -> None:
    """Open your files in the browser, signed in."""

    async def ask(people: People) -> str:
        async with _entrance(people, "browser") as (page, path):
            return f"{str(page.base_url).rstrip('/')}{path}"

    address = run(wish_of(server, cluster, user), ask)
    if is_printed or not webbrowser.open(address):
        typer.echo(address)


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
    url = await people.web_url()
    if not url:
        raise Refused(Code.NOT_FOUND, f"{people.where} has no web page: run cv down and cv up --web there")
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
