-- A packed Upload (cloudverge_protocol/inodes.py) while a device has the rest of a closed file; else empty.
alter table meta.inodes add column upload bytea not null default '';
create index inodes_uploading on meta.inodes (substr(upload, 1, 8)) where upload <> '';
alter table meta.past_inodes add column upload bytea not null default '';

create or replace view meta.inodes_then as
    select space, ino, mode, uid, gid, nlink, size, atime_ns, mtime_ns, ctime_ns, btime_ns, rdev, parent, entries, target,
        version, hole_bytes, upload
    from meta.inodes where version <= (select current_setting('cloudverge.moment')::bigint)
    union all
    select space, ino, mode, uid, gid, nlink, size, atime_ns, mtime_ns, ctime_ns, btime_ns, rdev, parent, entries, target,
        version, hole_bytes, upload
    from meta.past_inodes where version <= (select current_setting('cloudverge.moment')::bigint)
        and until > (select current_setting('cloudverge.moment')::bigint);

create or replace view meta.inodes_deleted as
    select i.space, i.ino, i.mode, i.uid, i.gid, i.nlink, i.size, i.atime_ns,
        coalesce(case when i.mode & 61440 = 16384 then (
            select f.mtime_ns from (
                select min(d.until) as seq from meta.past_dentries d
                where d.space = i.space and d.parent = i.ino and d.deleted
                    and d.ended_at > i.ended_at - interval '1 hour'
            ) emptied
            join meta.past_inodes f on f.space = i.space and f.ino = i.ino
                and f.version < emptied.seq and f.until >= emptied.seq
            limit 1
        ) end, i.mtime_ns) as mtime_ns,
        i.ctime_ns, i.btime_ns, i.rdev, i.parent, case when i.mode & 61440 = 16384 then (
            select count(*) from meta.dentries_deleted d where d.space = i.space and d.parent = i.ino
        ) else 0 end as entries,
        i.target, i.version, i.hole_bytes, i.upload
    from meta.past_inodes i
    where i.deleted and not exists (
        select from meta.past_inodes n where n.space = i.space and n.ino = i.ino and n.until > i.until and n.deleted
    );
