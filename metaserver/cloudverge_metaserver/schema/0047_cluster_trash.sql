-- For how long the trash is kept in spaces without a policy of their own: see database/clusterpolicy.
create table meta.cluster_trash (
    one           boolean primary key default true check (one),
    default_days  integer not null,  -- without --retention
    chosen_hours  integer            -- by an administrator; null: --retention or default_days decides
);
-- A cluster that is in use keeps the default with which it began.
insert into meta.cluster_trash (default_days) select case when exists (select from meta.spaces) then 7 else 30 end;
