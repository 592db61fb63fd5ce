-- available_bytes: the free space of the server's file system, including the reserve, less the unused pages that a file
-- system without holes has kept. So it can be negative. null: the server does not report it.
-- freed_bytes: all that the server has ever freed. freed_since_start: its own count of that, as last reported.
alter table meta.servers add column available_bytes bigint, add column freed_bytes bigint not null default 0,
    add column freed_since_start bigint not null default 0;

-- The last early deletion of history on each disk, until the disk has gained the space. upkeep/stepcheck.py explains it.
create table meta.room_steps (
    servers bigint[] primary key, -- those on the disk
    is_limited boolean not null, -- the server's own limit decides, and not its disk
    expected_bytes bigint not null,
    usable_bytes bigint not null, -- these four are the reading with which later ones are compared
    freed_bytes bigint not null,
    held_bytes bigint not null,
    stored_bytes bigint not null,
    state text not null check (state in ('waiting', 'gained', 'disturbed', 'failed', 'allows next')),
    retries integer not null,
    is_doubtful boolean not null
);

-- true: history would give way now, but the last deletion has not made room.
alter table meta.history_at_risk add column is_stopped boolean not null default false;

-- This table has a row while the operator has chosen that full disks delete no history.
create table meta.keep_history (one boolean primary key default true check (one));
