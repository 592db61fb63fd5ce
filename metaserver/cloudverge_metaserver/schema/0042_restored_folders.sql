-- For the last name of a deleted folder: the new folder that a restore has put in its place.
alter table meta.past_dentries add column restored_as bigint;
-- "+ 0": as with past_dentries_by_inode
create index past_dentries_restored on meta.past_dentries ((restored_as + 0), (space + 0)) where restored_as + 0 is not null;

-- Whether the restored folder has another place than this name, or had one when it was deleted itself.
create function meta.has_moved(source meta.past_dentries) returns boolean language plpgsql stable cost 1 as $$
begin
    return exists (
        select from (
            select parent, name from meta.dentries where space + 0 = source.space and ino + 0 = source.restored_as
            union all
            select parent, name from meta.past_dentries
            where space + 0 = source.space and ino + 0 = source.restored_as and deleted::int = 1
        ) n where n.name <> source.name or n.parent <> source.parent and not exists (
            select from meta.past_dentries p
            where p.space + 0 = source.space and p.ino + 0 = source.parent and p.restored_as = n.parent offset 0
        )
    );
end
$$;

-- A folder that was restored and then moved does not come back with its old parent.
create or replace view meta.names_deleted as
    select d.space, d.parent, d.name, d.ino, d.kind, d.dentry, d.version from meta.past_dentries d
    cross join lateral (
        select f.ended_at from meta.past_inodes f where f.space = d.space and f.ino = d.parent and f.deleted
        order by f.until desc limit 1
    ) f
    where d.deleted and d.ended_at > f.ended_at - interval '1 hour' and not exists (
        select from meta.past_dentries n
        where n.space = d.space and n.parent = d.parent and n.name = d.name and n.until > d.until and n.deleted offset 0
    ) and (d.restored_as is null or not meta.has_moved(d));
