-- A deleted save that lasted for less than a minute. It is in the trash only because its item is older, and leaves the
-- trash when a later save continues that item: see commit/history.py.
alter table meta.past_dentries add column is_brief boolean;
create index past_dentries_brief on meta.past_dentries ((space + 0)) where is_brief and deleted;

-- The names that folders, symlinks and special files have left, in the form of the column vacated. One rename can end
-- two of them. They tell which deleted files the trash did not list at an earlier seq: see namespace/trashentries.py.
alter table meta.oplog add column vacated_by_others bytea[];

-- These indexes let the trash and a purge find their folders without reading the names of all files in them.
-- No other index has these expressions, so wrong statistics cannot lead a query to another one: see 0018.
create index past_dentries_deleted_by_folder on meta.past_dentries ((space * 1), (parent * 1), (until * 1))
    where deleted and parent * 1 is not null;
create index past_dentries_of_folders on meta.past_dentries ((space * 1), (parent - 0))
    where kind = 16384 and parent - 0 is not null;
create index dentries_of_folders on meta.dentries ((space * 1), (parent - 0))
    where kind = 16384 and parent - 0 is not null;

-- Each page of a deleted folder reads the folder's row, so that row must not cost as much as all its names.
-- entries only tells whether the folder fits one answer of TREE, which has at most 10,000 names.
create or replace view meta.inodes_deleted as
    select i.space, i.ino, i.mode, i.uid, i.gid, i.nlink, i.size, i.atime_ns,
        coalesce(case when i.mode & 61440 = 16384 then (
            select f.mtime_ns from (
                select d.until as seq from meta.past_dentries d
                where d.space * 1 = i.space and d.parent * 1 = i.ino and d.deleted
                    and d.ended_at > i.ended_at - interval '1 hour'
                order by d.until * 1 limit 1
            ) emptied
            join meta.past_inodes f on f.space = i.space and f.ino = i.ino
                and f.version < emptied.seq and f.until >= emptied.seq
            limit 1
        ) end, i.mtime_ns) as mtime_ns,
        i.ctime_ns, i.btime_ns, i.rdev, i.parent, case when i.mode & 61440 = 16384 then (
            select count(*) from (
                select from meta.dentries_deleted d where d.space = i.space and d.parent = i.ino limit 10001
            ) first_names
        ) else 0 end as entries,
        i.target, i.version, i.hole_bytes, i.upload
    from meta.past_inodes i
    where i.deleted and not exists (
        select from meta.past_inodes n where n.space = i.space and n.ino = i.ino and n.until > i.until and n.deleted
    );
