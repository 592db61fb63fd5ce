"""Binds shared files and links to items, which outlast saves and renames (I39). Only the metaserver knows items.

For example, Ann makes a link to report.odt, which has inode 7. Her editor saves the file as a new inode 9, and the link
must still open it. So auth stores the file's item with the right, together with its *generation*. A restore begins a
new generation, so that an old link does not become public again unnoticed.

Clients name a file by its inode, and expect its present inode in lists. So auth asks a metaserver when it gives a
right, and when it lists rights. If none answers, lists have the last known inode. Giving a right is refused then,
because without an item the right would end with the next save of its file.
"""

import asyncio
import ssl
from collections.abc import Awaitable, Callable, Sequence
from functools import cached_property
from typing import Final

import asyncpg
import msgspec
import structlog
from msgspec.structs import replace

from cloudverge_auth.grants import Grant, look_to_give
from cloudverge_auth.signins import Caller
from cloudverge_host import systemcas
from cloudverge_host.caps import cap
from cloudverge_protocol.errors import Code, Refused, Unavailable
from cloudverge_protocol.ids import GrantId, InodeId, SpaceId
from cloudverge_wire.database import connection

BIND_WITHIN_S: Final = 4.0  # for each metaserver
FIND_WITHIN_S: Final = 1.5
# So many files fit into one request, even with the longest paths.
AT_ONCE: Final = cap(200, tiny=2)

_log = structlog.get_logger("cloudverge.auth")

_FILES: Final = """
select id, space_id, root, path, item, generation from grants
where id = any($1::bigint[]) and kind in ('link', 'file') and not is_folder
"""
_OWN_FILE: Final = """
select space_id, path from grants where id = $1 and given_by = $2 and kind in ('link', 'file') and not is_folder
"""
# Writes only if the row is still as it was read, because the giver may have bound the right to another file meanwhile.
_STORE: Final = """
update grants set root = $5, item = $6, generation = $7
where id = $1 and (root, item) is not distinct from ($2::bigint, $3::bigint) and (item is null or generation = $4)
"""


class _File(msgspec.Struct, frozen=True):
    """See ``SharedFile`` of the metaserver."""

    space: int
    ino: InodeId
    path: str
    item: int | None
    generation: int
    is_gone: bool = False

    @property
    def stored(self) -> tuple[int, int | None, int]:
        return self.ino, self.item, self.generation


class _Files(msgspec.Struct, frozen=True):
    files: list[_File]


class FileItems:
    """Asks the metaservers about shared files, and stores their answers. ``urls`` returns their URLs."""

    def __init__(
        self, pool: asyncpg.Pool, urls: Callable[[], Sequence[str]], join_token: str, ca_pem: str
    ) -> None:
        self._pool, self._urls, self._join_token, self._ca_pem = pool, urls, join_token, ca_pem
        self._answered = ""  # the metaserver to ask first

    async def item_for(self, caller: Caller, space: SpaceId, ino: InodeId, path: str) -> _File:
        """The item for a right that the caller is about to give. Raises Unavailable, Refused and Denied."""
        async with connection(self._pool) as connected:
            # Check the right first, because the request has an effect: the metaserver no longer lets a save that is
            # under way move this file's item.
            await look_to_give(connected, caller, space)
        file = _File(space, ino, path, None, 0)
        if not any(self._urls()):
            return file  # auth runs without a metaserver, and a later list binds the right
        if found := await self._ask("/v1/items/bind", file, _File, BIND_WITHIN_S):
            return found
        raise Unavailable(
            Code.UNAVAILABLE, "the file cannot be shared now, because no metaserver answers: try again"
        )

    async def other_item_for(self, caller: Caller, grant: GrantId, ino: InodeId) -> _File | None:
        """Like ``item_for``, for a right that is about to get another file.

        None: the caller has given no such right.
        """
        async with connection(self._pool) as connected:
            row = await connected.fetchrow(_OWN_FILE, grant, caller.user)
        return None if row is None else await self.item_for(caller, row["space_id"], ino, row["path"])

    async def follow_restore(
        self, caller: Caller, grant: GrantId, ino: InodeId, record: Callable[[], Awaitable[None]]
    ) -> None:
        """Let a right reach its file again after a restore, which has begun a new generation with the inode ``ino``.

        ``record`` is awaited before the change is stored, and can prevent it by raising. Raises Unavailable, Denied,
        and Refused(NOT_FOUND, INVALID).
        """
        async with connection(self._pool) as connected:
            if (row := await connected.fetchrow(_OWN_FILE, grant, caller.user)) is None:
                raise Refused(Code.NOT_FOUND, "you have given no right to a file with this number")
            await look_to_give(connected, caller, row["space_id"])
        known = await self._load([grant])
        asked = replace(known[grant], ino=ino)
        found = await self._ask("/v1/items/restored", asked, _File, BIND_WITHIN_S)
        if found is None:
            raise _no_answer()
        if found.is_gone:
            raise Refused(Code.INVALID, "this is not the restored file of the share or link: share it again")
        await record()
        await self._store(known, {grant: found})

    async def bind(self, grant: GrantId, item: _File | None) -> None:
        """Store the item of a right that was just given. ``item`` is None for a folder, and nothing is stored then."""
        if item is not None:
            await self._store({grant: replace(item, item=None)}, {grant: item})

    async def current(self, grants: list[Grant], *, exact: bool = False) -> list[Grant]:
        """Return ``grants`` with the present inode of each shared file, and with ``deleted`` set if the file is gone.

        ``exact``: if no metaserver answers, raise Unavailable instead of returning the last known inodes.
        """
        ids = [each.id for each in grants if each.kind in ("link", "file") and not each.is_folder]
        found: dict[GrantId, _File] = {}
        for start in range(0, len(ids), AT_ONCE):
            known = await self._load(ids[start : start + AT_ONCE])
            answer = await self._ask("/v1/items/find", _Files(list(known.values())), _Files, FIND_WITHIN_S)
            if answer is None:
                if exact:
                    raise _no_answer()
                break
            found.update(zip(known, answer.files, strict=True))
            await self._store(known, found)
        return [
            replace(each, root=file.ino, deleted=file.is_gone) if (file := found.get(each.id)) else each
            for each in grants
        ]

    async def _load(self, ids: Sequence[GrantId]) -> dict[GrantId, _File]:
        async with connection(self._pool) as connected:
            return {row[0]: _File(*row[1:]) for row in await connected.fetch(_FILES, ids)}

    async def _store(self, known: dict[GrantId, _File], found: dict[GrantId, _File]) -> None:
        changes = [
            (grant, *old.stored, *found[grant].stored)
            for grant, old in sorted(known.items())
            if not found[grant].is_gone and found[grant].stored != old.stored
        ]
        if changes:
            async with connection(self._pool) as connected:
                await connected.executemany(_STORE, changes)

    @cached_property
    def _trust(self) -> ssl.SSLContext:
        return ssl.create_default_context(cadata=self._ca_pem) if self._ca_pem else systemcas.client_context()

    async def _ask[T](self, path: str, body: object, reply: type[T], within_s: float) -> T | None:
        """POST to the metaservers in turn; returns the first answer, or None if there is none."""
        # Imported here, so that a cluster without shared files saves the library's memory.
        import httpx

        headers = {"authorization": f"Bearer {self._join_token}", "content-type": "application/json"}
        for url in sorted(filter(None, self._urls()), key=lambda url: url != self._answered):
            try:
                async with (
                    asyncio.timeout(within_s),
                    httpx.AsyncClient(verify=self._trust, trust_env=False) as http,
                ):
                    answer = await http.post(url + path, content=msgspec.json.encode(body), headers=headers)
                found = msgspec.json.decode(answer.raise_for_status().content, type=reply)
            except (TimeoutError, httpx.HTTPError, msgspec.DecodeError) as error:
                _log.warning("a metaserver did not answer about shared files", url=url, reason=repr(error))
            else:
                self._answered = url
                return found
        return None


def _no_answer() -> Unavailable:
    return Unavailable(Code.UNAVAILABLE, "no metaserver answers about the shared files: try again")
