"""``cv thumbnails``: lets file managers show pictures without reading the files."""

import os
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Annotated

import httpx
import trio
import typer

from cloudverge_cli.commands.inmount import not_mounted
from cloudverge_cli.commands.paths import Located, locate_here, wish_for
from cloudverge_client.account.choice import Wish
from cloudverge_client.account.client import run
from cloudverge_client.account.serverapi import People
from cloudverge_client.account.webpage import signed_in
from cloudverge_client.api.thumbnails import (
    AT_ONCE,
    SIZES,
    Original,
    Picture,
    cache_in,
    fetch,
    is_picture,
    version_of,
)
from cloudverge_protocol.plurals import count_in_words
from cloudverge_protocol.terminaltext import clean


def thumbnails(
    path: Annotated[
        Path,
        typer.Argument(
            metavar="PATH", readable=False, help="A folder in a mount.", show_default="the current folder"
        ),
    ] = Path(),
) -> None:
    """Let file managers show pictures without reading the files.

    Gets small versions of all pictures in a folder, and in the folders below, from the server.
    """
    located = locate_here(str(path))
    if located.mount is None:
        raise not_mounted(path, ": mount the space first")
    root = os.fsencode(located.mount.mountpoint)
    found = pictures_below(path.resolve())
    wanted = [(each, version, size) for each, version in found for size in SIZES if not each.has(size)]
    made = (
        run(wish_for(located, Wish()), lambda people: _fetch(people, located, root, wanted)) if wanted else 0
    )
    typer.echo(f"{count_in_words(made, 'new thumbnail')} for pictures in {clean(str(path.resolve()))}")
    if failed := len(wanted) - made:
        typer.echo(f"{failed} could not be made: damaged pictures have none; for others, try again later")


def pictures_below(folder: Path) -> Iterator[tuple[Picture, str]]:
    """All pictures in a folder and in the folders below, each with its version."""
    cache = cache_in(os.environ)
    for parent, _, names in os.walk(os.fsencode(folder)):
        for name in filter(is_picture, names):
            found = os.lstat(path := os.path.join(parent, name))
            version = version_of(found.st_size, found.st_mtime_ns, found.st_ctime_ns)
            yield Picture(path, int(found.st_mtime), cache), version


async def _fetch(
    people: People, located: Located, root: bytes, wanted: Sequence[tuple[Picture, str, int]]
) -> int:
    """Get these thumbnails; returns how many could be made."""
    space = 0 if located.grant else (await people.space(located.space)).id
    left, made = iter(wanted), 0

    async def work(page: httpx.AsyncClient) -> None:
        nonlocal made
        for picture, version, size in left:
            original = Original(space, located.grant, picture.path.removeprefix(root), version)
            with suppress(httpx.HTTPError):
                if png := await fetch(page, original, size):
                    picture.keep(size, png)
                    made += 1

    async with signed_in(people, f"cv thumbnails {os.getpid()}") as page, trio.open_nursery() as nursery:
        for _ in range(AT_ONCE):
            nursery.start_soon(work, page)
    return made
