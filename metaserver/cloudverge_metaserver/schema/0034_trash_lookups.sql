-- While the statistics say that a folder has one deleted name, PostgreSQL plans "not exists" as a join that reads all
-- names of the folder for each of them. With "offset 0" it stays a lookup by the whole key. The same holds for the
-- regions and attributes of a file.
create or replace view meta.names_deleted as
    select d.space, d.parent, d.name, d.ino, d.kind, d.dentry, d.version from meta.past_dentries d
    cross join lateral (
        select f.ended_at from meta.past_inodes f where f.space = d.space and f.ino = d.parent and f.deleted
        order by f.until desc limit 1
    ) f
    where d.deleted and d.ended_at > f.ended_at - interval '1 hour' and not exists (
        select from meta.past_dentries n
        where n.space = d.space and n.parent = d.parent and n.name = d.name and n.until > d.until and n.deleted offset 0
    );

create or replace view meta.extents_deleted as
    select space, ino, region, pieces, packed, version from meta.past_extents e
    where deleted and not exists (
        select from meta.past_extents n
        where n.space = e.space and n.ino = e.ino and n.region = e.region and n.until > e.until and n.deleted offset 0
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
        where n.space = x.space and n.ino = x.ino and n.name = x.name and n.until > x.until and n.deleted offset 0
    )
    union all
    select * from meta.xattrs x
    where exists (select from meta.inodes i where i.space = x.space and i.ino = x.ino and i.nlink = 0) and exists (
        select from meta.past_inodes i where i.space = x.space and i.ino = x.ino and i.deleted and i.version >= x.version
    );
