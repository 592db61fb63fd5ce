-- History that was deleted before its retention was over. cv status reports a row for some days after deleted_at.
create table meta.early_losses (
    space bigint references meta.spaces on delete cascade, -- null: the row is about the holds of backups
    reason text not null,
    states bigint not null,
    trash bigint not null,
    holds bigint not null,
    until timestamptz not null, -- all that was deleted had ended before this time
    deleted_at timestamptz not null
);
create unique index early_losses_by_space on meta.early_losses ((coalesce(space, 0)), reason);

-- This table has a row while the disks have so little room that history will soon be deleted early.
create table meta.history_at_risk (one boolean primary key default true check (one));
