-- The start of the clock's window in seconds, if it is later than clock.valid_from: see cloudverge_wire/clusterclock.py.
-- Setting an unlogged sequence writes nothing to disk. A crash resets it. PostgreSQL 14 has only logged ones.
do $$
begin
    execute format('create %s sequence auth.clock_unsaved',
        case when current_setting('server_version_num')::integer >= 150000 then 'unlogged' end);
end $$;

-- A standby cannot read the sequence. Null: a promotion has left it empty.
create function auth.unsaved_s() returns bigint language plpgsql stable as $$
begin
    if pg_is_in_recovery() then
        return 0;
    end if;
    return (select last_value from auth.clock_unsaved);
end $$;

create or replace function auth.cluster_time() returns timestamptz language plpgsql stable as $$
declare
    unsaved_s bigint := auth.unsaved_s();
begin
    return coalesce((
        select least(
            greatest(pg_catalog.now() - shift, valid_from, to_timestamp(unsaved_s)),
            greatest(valid_until, to_timestamp(unsaved_s + 30))
        ) from auth.clock where one
    ), pg_catalog.now());
end $$;
