-- The start of the clock's window in seconds, if it is later than clock.valid_from: see cloudverge_wire/clusterclock.py.
-- Setting an unlogged sequence writes nothing to disk. A crash resets it. PostgreSQL 14 has only logged ones.
do $$
begin
    execute format('create %s sequence meta.clock_unsaved',
        case when current_setting('server_version_num')::integer >= 150000 then 'unlogged' end);
end $$;

-- A standby cannot read the sequence. Null: a promotion has left it empty.
create function meta.unsaved_s() returns bigint language plpgsql stable as $$
begin
    if pg_is_in_recovery() then
        return 0;
    end if;
    return (select last_value from meta.clock_unsaved);
end $$;

create or replace function meta.now() returns timestamptz language plpgsql stable as $$
declare
    unsaved_s bigint := meta.unsaved_s();
begin
    return coalesce((
        select least(
            greatest(pg_catalog.now() - shift, valid_from, to_timestamp(unsaved_s)),
            greatest(valid_until, to_timestamp(unsaved_s + 30))
        ) from meta.clock where one
    ), pg_catalog.now());
end $$;

create or replace function meta.clock_timestamp() returns timestamptz language plpgsql volatile as $$
declare
    unsaved_s bigint := meta.unsaved_s();
begin
    return coalesce((
        select least(
            greatest(pg_catalog.clock_timestamp() - shift, valid_from, to_timestamp(unsaved_s)),
            greatest(valid_until, to_timestamp(unsaved_s + 30))
        ) from meta.clock where one
    ), pg_catalog.clock_timestamp());
end $$;
