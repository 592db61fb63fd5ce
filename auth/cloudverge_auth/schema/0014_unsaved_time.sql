-- The start of the clock's window in seconds, if it is later than clock.valid_from: see cloudverge_wire/clusterclock.py.
-- Setting an unlogged sequence writes nothing to disk. A crash resets it. PostgreSQL 14 has only logged ones.
do $$
begin
    execute format('create %s sequence auth.clock_unsaved',
        case when current_setting('server_version_num')::integer >= 150000 then 'unlogged' end);
end $$;

create or replace function auth.cluster_time() returns timestamptz language plpgsql stable as $$
begin
    return coalesce((
        select least(
            greatest(pg_catalog.now() - shift, valid_from, to_timestamp(last_value)),
            greatest(valid_until, to_timestamp(last_value + 30))
        ) from auth.clock, auth.clock_unsaved where one
    ), pg_catalog.now());
end $$;
