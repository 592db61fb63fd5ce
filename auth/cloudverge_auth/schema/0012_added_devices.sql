-- What a stolen device has added is found by these two: see ``additions``.
alter table devices add column added_by bigint references devices on delete set null;  -- null: the user signed in there
create index devices_by_parent on devices (added_by) where added_by is not null;
create index audit_by_device on audit (device_id);
