"""Changes the metadata after a restore from a backup, so that nothing is confused with what was lost.

Mounts and chunkservers still know changes from after the backup, which the restored database lacks. No number that was
given out then may be used again, no lease or ticket of that time is valid, and no change of that time is in the oplog.

Mounts may still have changes that they have not sent. So the inode numbers that were given out after the backup stay
usable (``lost_ids``), and so do the incarnations that began after it (``ADOPT``).

A row in ``meta.backups`` keeps the contents of files that users delete within a week, so that this backup, or a newer
one, can be restored again. This backup hold ends early if the disks are full, like that of a daily backup. The dump
also has rows of backups that were running when it was made, including the restored backup itself. Their holds are
ended.

The contents that were written after the backup are never deleted early. They are in chunks that this database does not
list (``lost_chunks``), and at the ends of chunks that were open, which a second row in ``meta.backups`` keeps.
"""

from typing import Final

from cloudverge_protocol.moments import MOMENT_MAX
from cloudverge_wire.clusterid import raised

# The numbers of terms (``home_epoch``) must stay below 2^31, see ``leasing``. They follow the clock, and rise by one
# each second.
_TERM: Final = raised("home_epoch", 1, 1 << 31, 1 << 16)
# Ids of names must stay below 2^44, because mounts pack them into the offsets of ``readdir``.
_NEXT_ID: Final = raised("next_id", 1 << 15, 1 << 44)
# The state 4 in the last statement is ChunkState.DELETED, which this package may not import.
RAISE_COUNTERS: Final = f"""
    insert into meta.earlier_lost_ids select space, lost_ids, lost_ids_count from meta.spaces where lost_ids is not null
        on conflict do nothing;
    update meta.spaces set lost_ids = next_id, lost_ids_count = {_NEXT_ID} - next_id,
        next_id = {_NEXT_ID}, seq = {raised("seq")}, feed_from = {raised("seq")} + 1,
        revision = {raised("revision")}, lease_epoch = {raised("lease_epoch")}, home_epoch = {_TERM},
        moment_number = (moment_number + 16384) % {MOMENT_MAX};
    update meta.audited a set seq = s.seq from meta.spaces s where s.space = a.space;
    update meta.incarnations set fenced_at = meta.now() where fenced_at is null;
    delete from meta.leases;
    update meta.chunks set needs_digest = true, has_all_pages = false where not needs_digest or has_all_pages;
    delete from meta.metaservers;
    insert into meta.lost_chunks (first) select last_value + 1 from meta.chunk_ids on conflict do nothing;
    truncate meta.oplog;
    update meta.backups set keeps_until = meta.now() where finished_at is null;
    insert into meta.backups (name, taken_at, finished_at, keeps_until, automatic)
        values ('restored ' || pg_catalog.now(), meta.now(), meta.now(), meta.now() + interval '7 days', true);
    insert into meta.backups (name, taken_at, finished_at, keeps_until, open_chunks, open_lengths)
        select 'open at ' || pg_catalog.now(), meta.now(), meta.now(), meta.now() + interval '7 days',
            array_agg(chunk order by chunk), array_agg(greatest(durable_length, committed_end) order by chunk)
        from meta.chunks where state <> 4 and sealed_length is null having count(*) > 0;
"""  # noqa: S608  # our own numbers

ID_RANGES: Final = """
    select first, count from meta.id_ranges where session = $1
    union all select lost_ids, lost_ids_count from meta.spaces where space = $2 and lost_ids is not null
    union all select first, count from meta.earlier_lost_ids where space = $2
"""

# Adds to the session $1 the incarnations in its journal that the restored database does not know, because they began
# after the backup. It refuses numbers that were never given out, and those of incarnations that began in this database,
# rather than being adopted like this.
ADOPT: Final = """
    insert into meta.incarnations (incarnation, session, space, fenced_at, adopted)
    select k.incarnation, $1, $2, clock_timestamp(), true from unnest($3::bigint[]) k(incarnation)
    where k.incarnation < (select last_value from meta.incarnation_ids)
        and not exists (
            select from meta.incarnations i
            where i.incarnation = k.incarnation and (i.session = $1 or not i.adopted)
        )
    returning incarnation
"""
