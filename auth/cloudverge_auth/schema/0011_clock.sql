-- The cluster clock: see cloudverge_wire/clusterclock.py. Cluster times are purge_from, and the times in signing_keys,
-- login_rate and sso_accounts. All others are dates, because sign-ins, grants, links and invitations end at their dates.
create table auth.clock (                -- one row; none: no server has run yet, and the date counts
    one          boolean primary key default true check (one),
    valid_from   timestamptz not null,   -- the cluster time when this row was written
    valid_until  timestamptz not null,   -- it stops here, until a server writes this row again
    shift        interval not null,      -- the date minus the cluster time
    boot         text not null,          -- of the machine that wrote this row, with the history
    uptime_s     float8 not null,        -- its monotonic clock then
    revision     bigint not null default 0
);

-- The times between leaps of the date. A restore and a boot of the machine are leaps, too.
create table auth.clock_periods (
    since       timestamptz primary key, -- cluster time
    seen_shift  interval not null,       -- the date minus the cluster time, as it was then
    shift       interval not null        -- the same, corrected if that date has turned out wrong
);

-- The date that users see for a cluster time.
create function auth.date_of(at timestamptz) returns timestamptz language plpgsql stable strict as $$
begin
    return at + coalesce(
        (select shift from auth.clock_periods where since <= at order by since desc limit 1),
        (select shift from auth.clock_periods order by since limit 1), interval '0');
end $$;

create function auth.cluster_time() returns timestamptz language plpgsql stable as $$
begin
    return coalesce((
        select least(greatest(pg_catalog.now() - shift, valid_from), valid_until) from auth.clock where one
    ), pg_catalog.now());
end $$;

alter table signing_keys alter created_at set default cluster_time(), alter signs_from set default cluster_time();
alter table sso_accounts alter confirmed_at set default cluster_time(), alter due_at set default cluster_time(),
    alter busy_until set default cluster_time();

-- The clock starts at the last sign of life. So time also stands still for a backup that was made without this clock.
insert into clock (valid_from, valid_until, shift, boot, uptime_s)
select at, at, '0', '', 0 from (
    select coalesce(max(at) filter (where at <= now()), max(at)) as at from (
        select seen_at from devices union all select created_at from signing_keys
        union all select confirmed_at from sso_accounts
        union all select at from audit where user_id <> 0  -- a restore writes lines without a user
    ) signs(at)
) seen where at is not null;
insert into clock_periods select least(valid_from, (select min(created_at) from users)), '0', '0' from clock;

update login_rate set free_at = c.valid_from + least(free_at - now(), interval '1 hour') from clock c;
update sso_accounts set due_at = least(due_at, c.valid_from), busy_until = least(busy_until, c.valid_from) from clock c;
