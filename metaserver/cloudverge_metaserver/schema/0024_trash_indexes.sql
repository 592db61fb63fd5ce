-- While the statistics say that the trash is empty, PostgreSQL takes a whole index "where deleted" for cheaper than one
-- lookup by the primary key, and reads the trash of all spaces once for each file. Only a query with "space + 0" proves
-- the second condition of these indexes, so no other one can use them.
drop index meta.past_inodes_trash;
create index past_inodes_trash on meta.past_inodes ((space + 0), ended_at) where deleted and space + 0 is not null;
drop index meta.past_dentries_trash;
create index past_dentries_trash on meta.past_dentries ((space + 0), ended_at) where deleted and space + 0 is not null;
drop index meta.past_extents_trash;
create index past_extents_trash on meta.past_extents ((space + 0), ended_at) where deleted and space + 0 is not null;
drop index meta.past_xattrs_trash;
create index past_xattrs_trash on meta.past_xattrs ((space + 0), ended_at) where deleted and space + 0 is not null;

-- The count of entries must name both first columns of the primary key, or it reads all names of the space.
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
        i.target, i.version, i.hole_bytes
    from meta.past_inodes i
    where i.deleted and not exists (
        select from meta.past_inodes n where n.space = i.space and n.ino = i.ino and n.until > i.until and n.deleted
    );
