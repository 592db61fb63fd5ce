-- Sessions that a metaserver renews in its memory: see access/idlesessions.py. While a session has a row here, it
-- counts as alive, whatever leases.expires_at and sessions.read_at say.
create table meta.idle_sessions (
    run         text not null,           -- of that metaserver
    number      bigint not null,         -- new each time, so that a late deletion cannot meet a later row
    space       bigint not null,
    session     bigint not null,
    incarnation bigint not null,
    lease_s     float8 not null,         -- the length of the leases that it gives
    primary key (run, number)
);
create index on meta.idle_sessions (session);
