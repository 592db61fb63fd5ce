-- The cluster clock: see cloudverge_wire/clusterclock.py. All times in this schema are cluster times, except
-- offsite.complete_at.
create table meta.clock (                -- one row; none: no server has run yet, and the date counts
    one          boolean primary key default true check (one),
    valid_from   timestamptz not null,   -- the cluster time when this row was written
    valid_until  timestamptz not null,   -- it stops here, until a server writes this row again
    shift        interval not null,      -- the date minus the cluster time
    boot         text not null,          -- of the machine that wrote this row, with the history
    uptime_s     float8 not null,        -- its monotonic clock then
    revision     bigint not null default 0
);

-- The times between leaps of the date. A restore and a boot of the machine are leaps, too.
create table meta.clock_periods (
    since       timestamptz primary key, -- cluster time
    seen_shift  interval not null,       -- the date minus the cluster time, as it was then
    shift       interval not null        -- the same, corrected if that date has turned out wrong
);

-- The date that users see for a cluster time.
create function meta.date_of(at timestamptz) returns timestamptz language plpgsql stable strict as $$
begin
    return at + coalesce(
        (select shift from meta.clock_periods where since <= at order by since desc limit 1),
        (select shift from meta.clock_periods order by since limit 1), interval '0');
end $$;

-- Connections have meta before pg_catalog in their search_path, so these two replace PostgreSQL's own in all queries.
-- The default of a new column must name them: meta.now().
create function meta.now() returns timestamptz language plpgsql stable as $$
begin
    return coalesce((
        select least(greatest(pg_catalog.now() - shift, valid_from), valid_until) from meta.clock where one
    ), pg_catalog.now());
end $$;
create function meta.clock_timestamp() returns timestamptz language plpgsql volatile as $$
begin
    return coalesce((
        select least(greatest(pg_catalog.clock_timestamp() - shift, valid_from), valid_until) from meta.clock where one
    ), pg_catalog.clock_timestamp());
end $$;

do $$
declare
    found record;
begin
    for found in
        select table_name, column_name, column_default from information_schema.columns
        where table_schema = 'meta' and column_default in ('now()', 'clock_timestamp()')
            and table_name not in ('migrations', 'histories')
    loop
        execute format('alter table meta.%I alter %I set default meta.%s',
            found.table_name, found.column_name, found.column_default);
    end loop;
end $$;

-- The clock starts at the last sign of life. So time also stands still for a backup that was made without this clock.
-- A sign after the present date may be from a wrong date. But if most servers had it, the present date is behind.
insert into meta.clock (valid_from, valid_until, shift, boot, uptime_s)
select at, at, '0', '', 0 from (
    select greatest(coalesce(max(at) filter (where at <= now()), max(at)), (
        select percentile_disc(0.5) within group (order by last_seen desc) from meta.servers
        where last_seen > registered_at and removed_at is null
    )) as at from (
        select changed_at from meta.spaces union all select taken_at from meta.backups
        union all select last_seen from meta.servers where last_seen > registered_at  -- a restore adds servers
    ) signs(at)
) seen where at is not null;
insert into meta.clock_periods
select least(valid_from, (select min(created_at) from meta.spaces)), '0', '0' from meta.clock;

-- Times that a wrong date has left in the future would stop the history, and keep the trash, until that date.
do $$
declare
    start timestamptz := (select valid_from from meta.clock);
    future timestamptz := start + interval '1 hour';
    past text;
begin
    update meta.spaces set changed_at = start where changed_at > future;
    update meta.spaces set moment_due = start where moment_due > future and moment_due < 'infinity';
    update meta.moments m set at = start - late.place * interval '10 us', lasted = null from (
        select space, number, row_number() over (partition by space order by seq desc) as place
        from meta.moments where at > future
    ) late where (m.space, m.number) = (late.space, late.number);
    foreach past in array array['past_inodes', 'past_dentries', 'past_extents', 'past_xattrs'] loop
        execute format('update meta.%I set ended_at = $1 where deleted and ended_at > $2', past) using start, future;
    end loop;
    update meta.backups set taken_at = start, finished_at = start + (finished_at - taken_at),
        keeps_until = start + (keeps_until - taken_at) where taken_at > future;
    update meta.servers set last_seen = start where last_seen > future;
    update meta.chunks set idle_since = least(idle_since, start), created_at = least(created_at, start), tried_at = null
    where greatest(idle_since, created_at, tried_at) > future;
    update meta.chunks set sealed_at = start where sealed_at > future;
    update meta.lost_chunks set since = start where since > future;
    update meta.unused_pages u set found_at = start + late.place * interval '1 us' from (
        select chunk, found_at, row_number() over (partition by chunk order by found_at) as place
        from meta.unused_pages where found_at > future
    ) late where (u.chunk, u.found_at) = (late.chunk, late.found_at);
    update meta.objects o set due_at = start + wait from meta.buckets b, lateral (
        values (false, b.settle_s * interval '1 s'), (true, interval '7 days')
    ) longest(is_doomed, wait)
    where b.bucket = o.bucket and is_doomed = (o.state = 6) and o.due_at > future + wait;
end $$;
