"""Recognises vaults, so that lists can leave out their inner files, whose names are encrypted.

A vault is a folder ``NAME.vault`` with the file ``encrypted/gocryptfs.conf``. The name is not enough, because an
ordinary folder can have it, too.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from cloudverge_auth.tokens import Identity
from cloudverge_metaserver.database.filetypes import FILE
from cloudverge_metaserver.database.rows import Connection
from cloudverge_protocol.ids import ROOT_INODE, InodeId
from cloudverge_protocol.vaultlayout import CONFIG, ENCRYPTED, SUFFIX

# A condition for the inode {0} in the space $1.
IS_VAULT: Final = f"""exists (
    select from meta.dentries e where e.space = $1 and e.parent = {{0}} and e.name = '{ENCRYPTED}' and exists (
        select from meta.dentries c
        where c.space = $1 and c.parent = e.ino and c.name = '{CONFIG}' and c.kind = {FILE} offset 0
    ) and exists (
        select from meta.dentries v where v.space + 0 = $1 and v.ino + 0 = {{0}} and v.name like '%{SUFFIX}' offset 0
    ) offset 0
)"""  # noqa: S608  # our own texts
# Those of the folders $2 that are a vault or lie in one. The search upwards stops at the folder $3.
_IN_VAULTS: Final = f"""
    with recursive above(start, ino) as (
        select ino, ino from unnest($2::bigint[]) k(ino)
        union
        select a.start, d.parent from above a cross join lateral (
            select parent from meta.dentries where space + 0 = $1 and ino + 0 = a.ino limit 1
        ) d where a.ino <> $3
    )
    select start from above a where {IS_VAULT.format("a.ino")}
"""  # noqa: S608


async def in_vaults(
    connection: Connection, identity: Identity, folders: Mapping[InodeId, Sequence[bytes]]
) -> set[int]:
    """Those of these folders that are vaults or lie in one. ``folders`` has the path of each from the caller's root."""
    is_guest, ending = identity.root != ROOT_INODE, SUFFIX.encode()  # a guest's root can be the vault
    asked = [
        ino for ino, names in folders.items() if is_guest or any(each.endswith(ending) for each in names)
    ]
    rows = await connection.fetch(_IN_VAULTS, identity.space, asked, identity.root) if asked else []
    return {row["start"] for row in rows}
