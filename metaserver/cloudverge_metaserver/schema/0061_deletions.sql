-- The deletion that removed the name: the number that a device gave to all that one process or request deleted
-- (Unlink.deletion), or the negative seq of a rename that replaced the name. Null if the name was not deleted, or if
-- it was deleted by a program of release 6 or earlier.
alter table meta.past_dentries add column deletion bigint;
