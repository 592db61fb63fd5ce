-- Items: see commit/items.py. A null item is the number of the inode. Once an item has passed to another inode, all its
-- later names state it. Names from before this migration have the generation 0, and hard links among them -1.
alter table meta.dentries add column item bigint, add column generation bigint not null default 0,
    add column born_ns bigint, add column moved_seq bigint, add column is_shared boolean;
alter table meta.past_dentries add column item bigint, add column generation bigint not null default 0;

-- The departure that an operation has caused. vacated: the folder in eight bytes, and the name.
alter table meta.oplog add column vacated bytea, add column vacated_ns bigint, add column departure bytea;
create index oplog_departures on meta.oplog (vacated, (space + 0), seq) where vacated is not null;

-- The operations whose replaced files the audit job had not yet reported to auth: see namespace/itemholders.py.
create table meta.unreported (space bigint primary key, low bigint not null, high bigint not null);
insert into meta.unreported
select space, coalesce(a.seq, 0), s.seq from meta.spaces s left join meta.audited a using (space)
where coalesce(a.seq, 0) < s.seq;

analyze meta.inodes, meta.dentries, meta.past_dentries;

-- Each hard link is an item of its own. Ids of names and of inodes come from one sequence.
update meta.dentries d set item = dentry, generation = -1
from meta.inodes i where (i.space, i.ino) = (d.space, d.ino) and i.nlink > 1 and i.mode & 61440 <> 16384;

-- What was restored has the item of its last copy.
create temporary table restored on commit drop as
with recursive notes as (
    select space, ino, parent, name, coalesce(restored_as, restored_file) as copy from meta.past_dentries
    where restored_as is not null or restored_file is not null
), chain as (
    select *, copy as last from notes n where not exists (select from notes where (space, ino) = (n.space, n.copy))
    union
    select n.*, c.last from chain c join notes n on (n.space, n.copy) = (c.space, c.ino)
)
select *, coalesce((
    select item from meta.dentries d where d.space + 0 = c.space and d.ino + 0 = c.last
    order by d.name = c.name desc, dentry limit 1
), last) as item from chain c;
analyze restored;
update meta.past_dentries d set item = r.item from restored r
where (d.space, d.ino) = (r.space, r.ino) and (not d.deleted or (d.parent, d.name) = (r.parent, r.name));
update meta.past_dentries d set item = r.item from restored r where (d.space, d.ino) = (r.space, r.last);
update meta.dentries d set item = r.item from restored r where (d.space, d.ino) = (r.space, r.last) and d.item is null;

-- No other index has these expressions, so wrong statistics cannot lead a query to another one: see 0018.
create index dentries_by_item on meta.dentries ((item + 0), (space * 1)) where item + 0 is not null;
create index past_dentries_by_item on meta.past_dentries ((item + 0), (space * 1), deleted, (until + 0))
    where item + 0 is not null;

-- The present and past names together. The functions below are its ways of access, and PostgreSQL inlines them.
create view meta.names as
    select space, parent, name, ino, kind, item as stated, coalesce(item, ino) as item, generation, version,
        9223372036854775807 as until, false as deleted, true as is_now
    from meta.dentries
    union all
    select space, parent, name, ino, kind, item, coalesce(item, ino), generation, version, until, deleted, false
    from meta.past_dentries;

create function meta.names_of_inode(bigint, bigint) returns setof meta.names language sql stable as $$
    select * from meta.names where space + 0 = $1 and ino + 0 = $2 offset 0
$$;

create function meta.names_of_item(bigint, bigint) returns setof meta.names language sql stable as $$
    (select * from meta.names where space * 1 = $1 and stated + 0 = $2 offset 0)
    union all
    select * from meta.names_of_inode($1, $2) where stated is null
$$;

-- Where an item is, or else where the trash has it, or else the last name that a moment has.
create function meta.last_name(bigint, bigint) returns setof meta.names language sql stable as $$
    select * from meta.names_of_item($1, $2) order by is_now desc, deleted desc, until desc limit 1
$$;

-- The present or deleted name of the inode that has taken over the item $2 after the seq $3. One index lookup each.
create function meta.successor(bigint, bigint, bigint) returns table (parent bigint, name bytea, generation bigint)
language sql stable as $$
    (select parent, name, generation from meta.dentries where space * 1 = $1 and item + 0 = $2 limit 1)
    union all (
        select parent, name, generation from meta.past_dentries
        where space * 1 = $1 and item + 0 = $2 and deleted and until + 0 > $3 order by until + 0 desc limit 1
    ) limit 1
$$;

-- All names of a folder have the same item.
create function meta.item_of(its_space bigint, folder bigint) returns bigint language plpgsql stable cost 1 as $$
begin
    return coalesce((select item from meta.names_of_inode(its_space, folder) limit 1), folder);
end
$$;

-- A deleted folder does not bring back an item that had a newer inode when the folder was deleted, nor a subfolder
-- that was restored and then moved.
create or replace view meta.names_deleted as
    select d.space, d.parent, d.name, d.ino, d.kind, d.dentry, d.version from meta.past_dentries d
    cross join lateral (
        select f.ended_at, f.until from meta.past_inodes f where f.space = d.space and f.ino = d.parent and f.deleted
        order by f.until desc limit 1
    ) f
    where d.deleted and d.ended_at > f.ended_at - interval '1 hour' and not exists (
        select from meta.past_dentries n
        where n.space = d.space and n.parent = d.parent and n.name = d.name and n.until > d.until and n.deleted offset 0
    ) and not exists (
        select from meta.successor(d.space, coalesce(d.item, d.ino), d.until) n
        where (n.generation < f.until or d.kind = 16384)
            and (n.name <> d.name or meta.item_of(d.space, n.parent) <> meta.item_of(d.space, d.parent))
        offset 0
    );

drop function meta.has_moved, meta.is_kept;
alter table meta.past_dentries drop column restored_as, drop column restored_file, drop column restored_in;
