"""Signs in to the web page as a new device: for a browser, or for a program that uses the page like one."""

import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Final
from urllib.parse import quote

import httpx
import trio

from cloudverge_client.account.serverapi import People
from cloudverge_client.servers.httpways import way_to_front
from cloudverge_client.servers.route import RoutedTls
from cloudverge_host import systemcas
from cloudverge_protocol.errors import Code, Refused, Unavailable

SIGN_OUT_S: Final = 3.0  # the time limit for signing out; short, because an unmount waits for it


async def web_url(people: People) -> str:
    """The address of the page. Raises Refused if the cluster has none."""
    if not (url := await people.web_url()):
        raise Refused(Code.NOT_FOUND, f"{people.where} has no web page: run cv down and cv up --web there")
    return url


@asynccontextmanager
async def signed_in(people: People, device: str) -> AsyncIterator[httpx.AsyncClient]:
    """An HTTP client that is signed in to the web page as a new device.

    The device is signed out when the block ends, and its secret is never stored.
    """
    async with entrance(people, device) as (page, path):
        await page.get(path)
        try:
            yield page
        finally:
            with trio.move_on_after(SIGN_OUT_S) as scope, suppress(httpx.HTTPError, Unavailable):
                scope.shield = True
                await page.post("/sign-out", headers={"origin": str(page.base_url).rstrip("/")})


@asynccontextmanager
async def entrance(people: People, device: str) -> AsyncIterator[tuple[httpx.AsyncClient, str]]:
    """Add a device. Yields an HTTP client for the web page, and a path on it that signs this device in once."""
    url = await web_url(people)
    trusted = people.tls()
    if trusted is not None:
        systemcas.add_to(trusted)  # the page may have a certificate that all browsers trust
    way = way_to_front(trusted.outer) if isinstance(trusted, RoutedTls) and url == trusted.route.url else None
    try:
        async with httpx.AsyncClient(
            base_url=url, verify=trusted or True, transport=way, trust_env=False, timeout=30
        ) as page:
            # Without this check, each attempt to use a page that is away would leave a device in the user's list.
            if (health := await page.get("/healthz")).is_server_error:
                health.raise_for_status()
            tokens = await people.add_device(f"{device} on {socket.gethostname()[:38]}")
            form = {"user": people.sign_in.user, "refresh_token": tokens.refresh_token}
            answer = (await page.post("/handover", data=form)).raise_for_status()
            yield page, f"/enter?code={quote(answer.json()['code'])}"
    except httpx.HTTPError as error:
        raise Unavailable(Code.UNREACHABLE, f"the web page at {url} does not answer: {error}") from None
