"""TREE and LOAD: read the committed namespace. Each request sees one state of the database.

A listing needs one statement for each level of folders, and one for each other kind of row, whatever the number of
folders and files. A reply always fits into one message: a listing stops earlier, and a LOAD that asks for too much is
refused.
"""

from typing import Final

from msgspec.structs import replace

from cloudverge_auth.tokens import Identity
from cloudverge_metaserver.access.admission import check_space
from cloudverge_metaserver.access.subtree import check_root, inside, readable
from cloudverge_metaserver.access.subtreenumbers import Scope
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.rows import Connection
from cloudverge_metaserver.namespace.guestreading import load_of, past_tree, with_past_rows
from cloudverge_metaserver.namespace.listings import no_folder, tree, tree_at
from cloudverge_metaserver.namespace.missingfiles import missing_in
from cloudverge_metaserver.namespace.past import load_parts, names_past
from cloudverge_metaserver.namespace.singlerows import load, load_moments
from cloudverge_metaserver.namespace.treewalk import BUDGET_MAX
from cloudverge_protocol.errors import Code, ProtocolFault
from cloudverge_protocol.messages import Load, LoadReply, Tree, TreeReply
from cloudverge_protocol.moments import DELETED, moment_of

LOAD_MAX: Final = 10_000  # keys of each kind; a mount asks for at most a fifth as many


class Reading:
    """The handlers of TREE and LOAD."""

    def __init__(self, database: Database) -> None:
        self._database = database

    async def tree(self, identity: Identity, message: Tree) -> TreeReply:
        """A folder, and as much below it as the request's ``budget``, a number of names, allows."""
        check_space(identity, message.space)
        if len(message.more) > BUDGET_MAX:
            raise ProtocolFault(Code.BAD_REQUEST, f"more than {BUDGET_MAX} folders at once")
        scope, moment = Scope(identity.root), moment_of(message.ino)
        async with self._database.snapshot() as connection:
            if 0 < moment <= DELETED and identity.sees_past:
                reply = await tree_at(connection, message, moment)
                if moment != DELETED:
                    return reply
                ended = [each.ino for each in reply.folders if each.complete]
                return replace(reply, missing=await missing_in(connection, message.space, ended))
            if 0 < moment <= DELETED and identity.sees_own_past:
                return await past_tree(connection, identity, message)
            if identity.is_confined:
                message = await _within(connection, identity, message, scope)
            reply = await tree(connection, message)
        return replace(
            reply,
            folders=tuple(scope.folder(folder) for folder in reply.folders),
            inodes=scope.inodes(reply.inodes),
            with_xattrs=tuple(scope.outward(ino) for ino in reply.with_xattrs),
        )

    async def load(self, identity: Identity, message: Load) -> LoadReply:
        """Single rows. Rows that do not exist are left out."""
        check_space(identity, message.space)
        for keys in (message.inodes, message.dentries, message.regions, message.xattrs):
            if len(keys) > LOAD_MAX:
                raise ProtocolFault(Code.BAD_REQUEST, f"more than {LOAD_MAX} rows of a kind at once")
        if not (identity.is_confined or (names_past(message) and identity.sees_past)):
            async with self._database.connection() as connection:
                return await load(connection, message)
        async with self._database.snapshot() as connection:
            if names_past(message) and identity.sees_past:
                return await load_moments(connection, load_parts(message))
            scope = Scope(identity.root)
            within = await _load_within(connection, identity, _load_inward(message, scope))
            reply = _load_outward(await load(connection, within), scope)
            if names_past(message) and identity.sees_own_past:
                return await with_past_rows(connection, identity, message, reply)
            return reply


async def _within(connection: Connection, identity: Identity, message: Tree, scope: Scope) -> Tree:
    """The requested folders that are below the session's root."""
    ino, more = scope.inward(message.ino), [scope.inward(each) for each in message.more]
    await check_root(connection, identity)
    found = await inside(connection, identity.space, identity.root, (ino, *more))
    if ino not in found:
        raise no_folder()
    return replace(message, ino=ino, more=tuple(each for each in more if each in found))


def _load_inward(message: Load, scope: Scope) -> Load:
    return replace(
        message,
        inodes=tuple(scope.inward(ino) for ino in message.inodes),
        dentries=tuple((scope.inward(parent), name) for parent, name in message.dentries),
        regions=tuple((scope.inward(ino), region) for ino, region in message.regions),
        xattrs=tuple(scope.inward(ino) for ino in message.xattrs),
    )


async def _load_within(connection: Connection, identity: Identity, message: Load) -> Load:
    """The requested rows that are below the session's root."""
    named = {
        *message.inodes,
        *message.xattrs,
        *(parent for parent, _ in message.dentries),
        *(ino for ino, _ in message.regions),
    }
    return load_of(message, await readable(connection, identity, named))


def _load_outward(reply: LoadReply, scope: Scope) -> LoadReply:
    return replace(
        reply,
        inodes=scope.inodes(reply.inodes),
        dentries=scope.dentries(reply.dentries),
        xattrs=tuple((scope.outward(ino), values) for ino, values in reply.xattrs),
    )
