-- The off-site backups of this cluster, for cv status and the metrics. cv offsite writes it. At most one row.
create table meta.offsite (
    one           boolean primary key default true check (one),
    target        text not null,                   -- a folder or an s3:// address; only administrators may see it
    history       text not null,                   -- as in public.cluster. With another one, backups are paused
    set_at        timestamptz not null default now(), -- when this target was chosen
    complete_at   timestamptz,                     -- the state in the newest complete backup; null: there is none
    trouble       text not null default '',        -- why the last run failed; only administrators may see it
    is_same_disk  boolean not null default false,  -- the target is on a disk of the cluster
    running_at    timestamptz,                     -- a run renews it every ten seconds; null: it has ended
    sent_bytes    bigint not null default 0,       -- the progress of the last run
    wanted_bytes  bigint not null default 0
);
