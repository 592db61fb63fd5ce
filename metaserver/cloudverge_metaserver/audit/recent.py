"""The files that were added or changed last.

The order is that of the audit log. Ordering by mtime would need an index that each commit has to write, and would miss
files that were uploaded with an old mtime. The answer has only present paths and nothing of the history, so members
with the role reader may ask, too.
"""

from typing import Final

from cloudverge_auth.tokens import Identity
from cloudverge_host.caps import cap
from cloudverge_metaserver.audit import folderindex
from cloudverge_metaserver.audit.pastpaths import Whereabouts
from cloudverge_metaserver.audit.vaultchanges import VaultChanges
from cloudverge_metaserver.database.filetypes import FILE, TYPE_BITS
from cloudverge_metaserver.database.rows import Connection
from cloudverge_metaserver.namespace.finding import ListedFile, ListedOut, listed_by_number
from cloudverge_protocol.ids import ID_MAX

PAGE: Final = cap(500, tiny=7)
SCANNED_MAX: Final = 50_000  # lines that one request looks through

# This uses "n >= ... limit 1". With "n = ...", a plan that was made while the table was small would read the whole
# index audit_by_ino for each line.
_FILES: Final = f"""
    select c.ino, meta.date_of(c.at) from (
        select a.ino, max(a.n) as n, max(a.at) as at from unnest($2::bigint[]) k(n)
        cross join lateral (select * from meta.audit where space = $1 and n >= k.n order by n limit 1) a
        where a.n = k.n and a.action in ('created', 'wrote', 'linked', 'renamed') group by a.ino
    ) c cross join lateral (select mode from meta.inodes where space = $1 and ino = c.ino offset 0) i
    where i.mode & {TYPE_BITS} = {FILE} order by c.n desc
"""  # noqa: S608


class RecentOut(ListedOut):
    """``times``: when each file was added or changed, in Unix seconds, by inode."""

    times: dict[int, float]


async def recent_files(connection: Connection, identity: Identity, limit: int) -> RecentOut:
    """The recently changed files below the caller's root, the newest first.

    Hidden files are left out, and a vault is one entry.
    """
    files, paths, times, before = list[ListedFile](), dict[int, str](), dict[int, float](), ID_MAX
    vaults = VaultChanges(connection, identity, Whereabouts(connection, identity.space))
    for _ in range(0, SCANNED_MAX, PAGE):
        numbers = await folderindex.candidates(connection, identity.space, identity.root, before, PAGE)
        rows = await connection.fetch(_FILES, identity.space, numbers)
        shown, new = await vaults.shown_for([ino for ino, _at in rows]), dict[int, float]()
        for ino, at in rows:
            if ino in shown and shown[ino] not in times:
                new.setdefault(shown[ino], at.timestamp())
        if new:
            listed = await listed_by_number(connection, identity, list(new))
            files += [each for each in listed.files if not _is_hidden(bytes.fromhex(each.path_hex))]
            times |= new
            paths |= listed.paths
        if len(files) >= limit or len(numbers) < PAGE:
            break
        before = numbers[-1]
    return RecentOut(
        files=files[:limit],
        is_complete=len(files) <= limit and len(numbers) < PAGE,
        paths={each.ino: paths[each.ino] for each in files[:limit]},
        times={each.ino: times[each.ino] for each in files[:limit]},
    )


def _is_hidden(path: bytes) -> bool:
    return any(name.startswith((b".", b"~$")) for name in path.split(b"/"))
