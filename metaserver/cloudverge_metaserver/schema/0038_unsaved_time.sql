-- The start of the clock's window in seconds, if it is later than clock.valid_from: see cloudverge_wire/clusterclock.py.
-- Setting an unlogged sequence writes nothing to disk. A crash resets it. PostgreSQL 14 has only logged ones.
do $$
begin
    execute format('create %s sequence meta.clock_unsaved',
        case when current_setting('server_version_num')::integer >= 150000 then 'unlogged' end);
end $$;

create or replace function meta.now() returns timestamptz language plpgsql stable as $$
begin
    return coalesce((
        select least(
            greatest(pg_catalog.now() - shift, valid_from, to_timestamp(last_value)),
            greatest(valid_until, to_timestamp(last_value + 30))
        ) from meta.clock, meta.clock_unsaved where one
    ), pg_catalog.now());
end $$;

create or replace function meta.clock_timestamp() returns timestamptz language plpgsql volatile as $$
begin
    return coalesce((
        select least(
            greatest(pg_catalog.clock_timestamp() - shift, valid_from, to_timestamp(last_value)),
            greatest(valid_until, to_timestamp(last_value + 30))
        ) from meta.clock, meta.clock_unsaved where one
    ), pg_catalog.clock_timestamp());
end $$;
