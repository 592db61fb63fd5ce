"""Decides which rows of the history a purge leaves because of named snapshots, and names these snapshots (I11).

A named snapshot changes only if the user says so. It records the whole space, whichever folder it was made in. Its rows
are of two kinds:
- *Earlier contents* are the states of files that were changed or deleted since. A purge leaves them, and names their
  snapshots. With ``Purge.from_snapshots``, it removes them.
- All other rows always stay: those of folders, through which the snapshot reaches its other files, and those of files
  that were only renamed, or got another mode or time.

Example: Ann makes the snapshot draft-1 of thesis/, deletes thesis/build.log, and purges thesis/. The log leaves the
trash, and the answer names draft-1. She repeats the purge with ``from_snapshots``, and draft-1 loses the log. It keeps
the earlier row of thesis/, and so all chapters.

The second purge must find the same files, although the snapshot may have them under other names. So a full purge that
leaves earlier contents also leaves all names and folders (``Purge.keeps_names``). Nothing lists a name without a state.
"""

from typing import Final

from cloudverge_metaserver.database.filetypes import FOLDER, TYPE_BITS
from cloudverge_metaserver.database.keptstates import IN_SNAPSHOT
from cloudverge_protocol.messages import Purge

# All conditions are about a row ``p`` of the history in the space $1.
_IS_FOLDER: Final = {
    "dentries": f"p.kind = {FOLDER}",
    "inodes": f"p.mode & {TYPE_BITS} = {FOLDER}",
    "extents": "false",
    "xattrs": f"""exists (
        select from meta.inodes where space = $1 and ino = p.ino and mode & {TYPE_BITS} = {FOLDER}
        union all select from meta.past_inodes where space = $1 and ino = p.ino and mode & {TYPE_BITS} = {FOLDER}
    )""",  # noqa: S608  # our own numbers
}
_NAMED_SEQS: Final = """unnest(array(
    select m.seq from meta.snapshots n join meta.moments m using (space, number) where space = $1
)) named(seq) where named.seq >= p.version and named.seq < p.until"""
_AT_THE_SEQ: Final = "space = $1 and ino = p.ino and version <= named.seq and until > named.seq"
# The file exists, and has the contents and extended attributes that it had at the seq ``named.seq``. A purge deletes
# the rows of inodes before those of extents, so a changed file never looks unchanged.
_IS_UNCHANGED: Final = f"""exists (
    select from meta.inodes i where i.space = $1 and i.ino = p.ino and i.nlink > 0 and (i.version <= named.seq or (
        exists (select from meta.past_inodes where {_AT_THE_SEQ} and size = i.size offset 0)
        and not exists (select from meta.past_extents where {_AT_THE_SEQ} offset 0)
        and not exists (select from meta.past_xattrs where {_AT_THE_SEQ} offset 0)
    )) offset 0
)"""  # noqa: S608


def staying(table: str, message: Purge) -> str:
    """The SQL condition for the rows of this table that the purge only takes out of the trash."""
    is_folder = _IS_FOLDER[table]
    if message.from_snapshots:
        is_unchanged = _IS_UNCHANGED if table in ("inodes", "dentries") else "false"
        return f"exists (select from {_NAMED_SEQS} and ({is_folder} or {is_unchanged}))"
    if message.keeps_names:
        return "true" if table == "dentries" else f"({is_folder} or {IN_SNAPSHOT})"
    return IN_SNAPSHOT


def snapshots_with(which: str) -> str:
    """The query for the named snapshots that have earlier contents among the rows ``which`` of ``past_inodes``."""
    return f"""
        select s.folder, s.name from meta.snapshots s join meta.moments m using (space, number)
        where space = $1 and m.seq = any(array(
            select distinct kept.seq from meta.past_inodes p
            cross join lateral (select named.seq from {_NAMED_SEQS} and not {_IS_UNCHANGED} offset 0) kept
            where {which} and not {_IS_FOLDER["inodes"]}
        ))
    """  # noqa: S608
