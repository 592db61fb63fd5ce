-- The names that were deleted in the folders in the trash. is_together: the deletion that removed the folder has
-- removed this name, too. For a folder that an earlier release deleted, that is assumed of the hour before. A name is
-- left out if its item has lived on elsewhere, because restoring it would duplicate it. That is a file that had a newer
-- inode before the folder was deleted, or a subfolder that was restored and then moved.
create view meta.names_in_deleted_folders as
    select d.space, d.parent, d.name, d.ino, d.kind, d.dentry, d.version, d.item, d.until, d.ended_at,
        case when own.deletion is null then d.ended_at > f.ended_at - interval '1 hour'
            else d.deletion is not distinct from own.deletion end as is_together
    from meta.past_dentries d
    cross join lateral (
        select f.ended_at, f.until from meta.past_inodes f where f.space = d.space and f.ino = d.parent and f.deleted
        order by f.until desc limit 1
    ) f
    left join lateral (
        select n.deletion from meta.past_dentries n where n.ino * 1 = d.parent and n.space * 1 = d.space and n.deleted
        order by n.until * 1 desc limit 1
    ) own on true
    where d.deleted and not exists (
        select from meta.past_dentries n
        where n.space = d.space and n.parent = d.parent and n.name = d.name and n.until > d.until and n.deleted offset 0
    ) and not exists (
        select from meta.successor(d.space, coalesce(d.item, d.ino), d.until) n
        where (n.generation < f.until or d.kind = 16384)
            and (n.name <> d.name or meta.item_of(d.space, n.parent) <> meta.item_of(d.space, d.parent))
        offset 0
    );

-- The names inside the folders in the trash. A folder is empty when it is deleted, so the trash shows it with the names
-- that were deleted together with it.
create or replace view meta.names_deleted as
    select space, parent, name, ino, kind, dentry, version from meta.names_in_deleted_folders where is_together;

create or replace view meta.inodes_deleted as
    select i.space, i.ino, i.mode, i.uid, i.gid, i.nlink, i.size, i.atime_ns,
        coalesce(case when i.mode & 61440 = 16384 then (
            select f.mtime_ns from (
                select n.deletion from meta.past_dentries n
                where n.ino * 1 = i.ino and n.space * 1 = i.space and n.deleted order by n.until * 1 desc limit 1
            ) own cross join lateral (
                select d.until as seq from meta.past_dentries d
                where d.space * 1 = i.space and d.parent * 1 = i.ino and d.deleted
                    and case when own.deletion is null then d.ended_at > i.ended_at - interval '1 hour'
                        else d.deletion = own.deletion end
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
