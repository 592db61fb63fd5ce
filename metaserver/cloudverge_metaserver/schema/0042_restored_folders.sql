-- For the last name of a deleted folder: the new folder that a restore has put in its place.
alter table meta.past_dentries add column restored_as bigint;
-- "+ 0": as with past_dentries_by_inode
create index past_dentries_restored on meta.past_dentries ((restored_as + 0), (space + 0)) where restored_as + 0 is not null;
