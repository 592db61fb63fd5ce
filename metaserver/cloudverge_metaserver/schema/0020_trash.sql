-- Each removed name of a file with hard links counts as deleted, also while the file has other names.
alter view meta.dentries_deleted rename to names_deleted;
create view meta.dentries_deleted as
    select * from meta.names_deleted d
    where exists (select from meta.past_inodes i where i.space = d.space and i.ino = d.ino and i.deleted offset 0);

-- Emptying a folder changes its mtime. The trash shows the one from before, while a moment has it.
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
            select count(*) from meta.dentries_deleted d where d.space = i.space and d.parent + 0 = i.ino
        ) else 0 end as entries,
        i.target, i.version, i.hole_bytes
    from meta.past_inodes i
    where i.deleted and not exists (
        select from meta.past_inodes n where n.space = i.space and n.ino = i.ino and n.until > i.until and n.deleted
    );

-- What a program writes to a file after its deletion is not in the trash.
create or replace view meta.extents_deleted as
    select space, ino, region, pieces, packed, version from meta.past_extents e
    where deleted and not exists (
        select from meta.past_extents n
        where n.space = e.space and n.ino = e.ino and n.region = e.region and n.until > e.until and n.deleted
    )
    union all
    select * from meta.extents e
    where exists (select from meta.inodes i where i.space = e.space and i.ino = e.ino and i.nlink = 0) and exists (
        select from meta.past_inodes i where i.space = e.space and i.ino = e.ino and i.deleted and i.version >= e.version
    );
create or replace view meta.xattrs_deleted as
    select space, ino, name, value, version from meta.past_xattrs x
    where deleted and not exists (
        select from meta.past_xattrs n
        where n.space = x.space and n.ino = x.ino and n.name = x.name and n.until > x.until and n.deleted
    )
    union all
    select * from meta.xattrs x
    where exists (select from meta.inodes i where i.space = x.space and i.ino = x.ino and i.nlink = 0) and exists (
        select from meta.past_inodes i where i.space = x.space and i.ino = x.ino and i.deleted and i.version >= x.version
    );
