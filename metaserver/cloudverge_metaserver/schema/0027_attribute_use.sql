-- What the extended attributes of each space weigh (protocol/attributelimit.py): names, values, and 64 bytes for each.
create table meta.attribute_use (
    space         bigint primary key,
    bytes         bigint not null,            -- kept by the triggers below, whoever changes meta.xattrs
    before_bytes  bigint not null default 0   -- what the space had when the limit came
);
insert into meta.attribute_use select space, bytes, bytes from (
    select space, sum(64 + length(name) + length(value)) as bytes from meta.xattrs group by space
) k;

create function meta.count_attributes() returns trigger language plpgsql as $$
begin
    if tg_op <> 'DELETE' then
        insert into meta.attribute_use as u (space, bytes)
        select space, sum(64 + length(name) + length(value)) from added group by space
        on conflict (space) do update set bytes = u.bytes + excluded.bytes;
    end if;
    if tg_op <> 'INSERT' then
        update meta.attribute_use u set bytes = u.bytes - k.bytes
        from (select space, sum(64 + length(name) + length(value)) as bytes from removed group by space) k
        where u.space = k.space;
    end if;
    return null;
end
$$;
create trigger count_inserted after insert on meta.xattrs referencing new table as added
    for each statement execute function meta.count_attributes();
create trigger count_updated after update on meta.xattrs referencing old table as removed new table as added
    for each statement execute function meta.count_attributes();
create trigger count_deleted after delete on meta.xattrs referencing old table as removed
    for each statement execute function meta.count_attributes();
