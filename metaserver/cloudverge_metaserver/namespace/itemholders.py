"""Finds the item of a file, and the file that has an item now: for shares of files, links and favourites (I39).

A share or link must follow its file through saves and renames, and must never reach another file. So auth *binds* each
such right: it asks here for the file's item and generation (``commit/items``), and stores them. A right that is not
bound yet reaches only its inode.

Example: Ann makes a link to report.odt, and ``bind`` gives auth its item. Her next save makes a new inode, and ``find``
returns that inode for the link. After she has deleted the file, ``find`` says that it is gone. A restore gives the item
a new generation, so the link stays dead, unless she undoes the deletion (``restored``).
"""

from collections.abc import Sequence
from typing import Annotated, Final

import asyncpg
import pydantic

from cloudverge_auth.tokens import Identity
from cloudverge_metaserver.access.subtree import inside
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.past import WAS_LAST
from cloudverge_metaserver.database.places import names_above
from cloudverge_metaserver.database.rows import Connection, unpack_operation
from cloudverge_metaserver.namespace.paths import check_epoch, name_text
from cloudverge_protocol.ids import ID_MAX, InodeId, SpaceId
from cloudverge_protocol.operations import Create

HARD_LINKS_MAX: Final = 1_000
# The generation of hard links made by releases without items (schema/0046_items.sql).
OLD_HARD_LINK: Final = -1

Number = Annotated[int, pydantic.Field(ge=-ID_MAX, le=ID_MAX)]

_HOLDERS: Final = """
    select k.space, k.item, d.parent, d.name, d.ino, d.generation
    from unnest($1::bigint[], $2::bigint[]) k(space, item) cross join lateral (
        (select * from meta.dentries where space * 1 = k.space and item + 0 = k.item offset 0)
        union all
        (select * from meta.dentries where space + 0 = k.space and ino + 0 = k.item and item is null offset 0)
    ) d
"""
_NAMES: Final = f"""
    select k.space, k.ino, d.parent, d.name, coalesce(d.item, d.ino) as item, d.generation
    from unnest($1::bigint[], $2::bigint[]) k(space, ino) cross join lateral (
        select * from meta.dentries where space + 0 = k.space and ino + 0 = k.ino limit {HARD_LINKS_MAX}
    ) d order by d.dentry
"""  # noqa: S608  # our own number
# The inode with which the item $2 of the generation $3 went to the trash. Auth may know only an earlier save.
_TRASHED: Final = f"""
    select d.ino from (
        select * from meta.names_of_item($1, $2) where generation = $3 order by until desc limit 1
    ) d where {WAS_LAST.format("d")}
"""  # noqa: S608  # our own text
_OPERATION: Final = "select op from meta.oplog where space = $1 and seq = $2"
_SHARE: Final = """
    update meta.dentries set moved_seq = null, is_shared = true where space = $1 and parent = $2 and name = $3
"""
# Unlike _SHARE, this leaves ``moved_seq``, which lets a save continue. An editor may just have renamed the restored
# report.odt to report.odt~. Its new report.odt must still take the item, or the right would stay with report.odt~.
_SHARE_AGAIN: Final = (
    "update meta.dentries set is_shared = true where space = $1 and parent = $2 and name = $3"
)
# Releases without items told auth with a delay which file had replaced which. This finds the replacements that they had
# not reported before the upgrade. In the audit log, the line before "replaced" names the new file.
_UNREPORTED: Final = """
    with recursive chain(space, first, ino, n) as (
        select space, ino, ino, 0::bigint from unnest($1::bigint[], $2::bigint[]) k(space, ino)
        union all
        select c.space, c.first, (select ino from meta.audit where space = c.space and n = a.n - 1), a.n
        from chain c join meta.unreported u using (space) cross join lateral (
            select n from meta.audit where space = c.space and ino = c.ino and n > c.n and action = 'replaced'
                and seq_first > u.low and seq_first <= u.high order by n desc limit 1
        ) a
    ) select space, first, ino from chain where n > 0 and ino is not null order by n
"""


class SharedFile(pydantic.BaseModel):
    """What auth stores about the file of a share or a link. ``item`` null: the right is not bound yet.

    In an answer, ``ino`` is the present inode. If the file ``is_gone``, it is an inode without a name, or 0.
    For a bound right, that is the inode with which its file went to the trash, so that an undo finds the right.
    """

    space: Number
    ino: Number
    path: str = ""
    item: Number | None = None
    generation: Number = 0
    is_gone: bool = False


class ItemHolders:
    """The handlers of the questions about items."""

    def __init__(self, database: Database) -> None:
        self._database = database

    async def bind(self, file: SharedFile) -> SharedFile:
        """Bind a new right to the item of its file.

        The user means the file under its present name. So a save that is under way must not move the item to another
        name (rule 5 of ``commit/items``).
        """
        async with self._database.on_space(SpaceId(file.space)) as connection:
            names = await connection.fetch(_NAMES, [file.space], [file.ino])
            meant = await _at_path(connection, file, names) or names
            if len(meant) != 1:
                return file.model_copy(update={"is_gone": not names})
            await connection.execute(_SHARE, file.space, meant[0]["parent"], meant[0]["name"])
        return _bound(file, meant[0])

    async def restored(self, file: SharedFile) -> SharedFile:
        """Bind a right again after its file's deletion was undone, and return the file that has the item now.

        This succeeds only if the restore that made ``file.ino`` began the item's present generation. The inode alone
        does not identify the file, because a save since the restore can have turned that inode into an editor's backup
        file, such as report.odt~.
        """
        async with self._database.on_space(SpaceId(file.space)) as connection:
            for name in await connection.fetch(_HOLDERS, [file.space], [file.item]):
                packed = await connection.fetchval(_OPERATION, file.space, name["generation"])
                if packed and isinstance(op := unpack_operation(packed), Create) and op.ino == file.ino:
                    await connection.execute(_SHARE_AGAIN, file.space, name["parent"], name["name"])
                    return _bound(file, name)
        return file.model_copy(update={"is_gone": True})

    async def find(self, files: Sequence[SharedFile]) -> list[SharedFile]:
        """What each of these rights reaches now, in the same order."""
        async with self._database.snapshot() as connection:
            found = await _by_item(connection, files)
            if lost := [index for index, file in enumerate(found) if file.is_gone]:
                again = await _without_item(connection, [found[index] for index in lost])
                for index, file in zip(lost, again, strict=True):
                    found[index] = await _in_trash(connection, file) if file.is_gone else file
        return found

    async def items(self, identity: Identity, inos: Sequence[int]) -> dict[int, int]:
        """The item of each of these inodes that has a name below the caller's root."""
        return {row["ino"]: row["item"] for row in reversed(await self._visible(identity, _NAMES, inos))}

    async def inodes(self, identity: Identity, items: Sequence[int]) -> dict[int, int]:
        """The inode of each of these items that has a name below the caller's root, in any generation."""
        return {row["item"]: row["ino"] for row in await self._visible(identity, _HOLDERS, items)}

    async def _visible(self, identity: Identity, query: str, numbers: Sequence[int]) -> list[asyncpg.Record]:
        async with self._database.snapshot() as connection:
            await check_epoch(connection, identity)
            rows = await connection.fetch(query, [identity.space] * len(numbers), numbers)
            folders = await inside(connection, identity.space, identity.root, (row["parent"] for row in rows))
        return [row for row in rows if row["parent"] in folders]


async def _by_item(connection: Connection, files: Sequence[SharedFile]) -> list[SharedFile]:
    rows = await connection.fetch(_HOLDERS, [file.space for file in files], [file.item for file in files])
    holders = {(row["space"], row["item"], row["generation"]): row for row in rows}
    return [
        _bound(file, name)
        if (name := holders.get((file.space, file.item, file.generation)))
        else file.model_copy(update={"is_gone": True})
        for file in files
    ]


async def _without_item(connection: Connection, files: list[SharedFile]) -> list[SharedFile]:
    """Look again for the files of rights whose item has no name.

    A right that is not bound yet, or that a release without items has made, may still have a file.
    """
    spaces, names = [file.space for file in files], dict[tuple[int, int], list[asyncpg.Record]]()
    for row in await connection.fetch(_NAMES, spaces, [file.ino for file in files]):
        names.setdefault((row["space"], row["ino"]), []).append(row)
    rows = await connection.fetch(
        _UNREPORTED, spaces, [None if file.generation else file.item for file in files]
    )
    replaced, found = {(row["space"], row["first"]): row["ino"] for row in rows}, []
    for file in files:
        own = names.get((file.space, file.ino), [])
        is_old = not file.generation and file.item == file.ino
        meant = [row for row in own if file.item is None or (is_old and row["generation"] == OLD_HARD_LINK)]
        if meant:
            exact = await _at_path(connection, file, meant)
            found.append(_bound(file, exact[0]) if exact else file.model_copy(update={"is_gone": False}))
        elif is_old and (item := replaced.get((file.space, file.ino))):
            found += await _by_item(connection, [file.model_copy(update={"item": item})])
        else:
            # The file is gone. If its inode lives on with another item, hide the inode, or lists would show the right
            # at that other file.
            found.append(file.model_copy(update={"ino": 0}) if own else file)
    return found


async def _in_trash(connection: Connection, file: SharedFile) -> SharedFile:
    if file.item is None:
        return file
    ino = await connection.fetchval(_TRASHED, file.space, file.item, file.generation)
    return file.model_copy(update={"ino": ino or 0})


async def _at_path(
    connection: Connection, file: SharedFile, names: list[asyncpg.Record]
) -> list[asyncpg.Record]:
    above = await names_above(
        connection, SpaceId(file.space), list({InodeId(row["parent"]) for row in names})
    )
    wanted = file.path.strip("/").split("/")
    return [row for row in names if [*map(name_text, (*above.get(row["parent"], ()), row["name"]))] == wanted]


def _bound(file: SharedFile, name: asyncpg.Record) -> SharedFile:
    return SharedFile(space=file.space, ino=name["ino"], item=name["item"], generation=name["generation"])
