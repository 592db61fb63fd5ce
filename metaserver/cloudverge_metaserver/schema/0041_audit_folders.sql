-- Which lines of meta.audit are about something below a folder, at any depth. The root has no rows. A job adds them for
-- many lines at a time. They only say where to look: readers check each line against the caller's rights.
create table meta.audit_folders (
    space    bigint not null,
    folder   bigint not null,
    first_n  bigint not null,
    lines    bytea not null,   -- a number, big-endian: its bit k stands for line first_n + k
    primary key (space, folder, first_n)
);

-- The lines after this one are not in meta.audit_folders yet.
alter table meta.audited add column indexed_n bigint not null default 0;
