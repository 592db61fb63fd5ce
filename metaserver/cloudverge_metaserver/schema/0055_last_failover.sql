-- One row, once a metaserver has run: the timeline of PostgreSQL that it has seen last. database/failovers.py explains it.
create table meta.last_failover (
    one boolean primary key default true check (one),
    place text not null, -- the PostgreSQL server, and the number of this table there
    timeline text not null,
    noticed_at timestamptz -- by the wall clock. null: the database has not failed over at this place
);
