-- Several metaservers work at the same time. No version has written a row to the table of this name.

drop table meta.metaservers;

create sequence meta.metaserver_ranks;

-- The running metaservers. A row goes only when its process has no connection left, and can get none.
create table meta.metaservers (
    run         text primary key,                    -- random, new with each start; in the names of its connections
    name        text not null unique,                -- its --name; '' for the first metaserver
    rank        bigint,                              -- the lowest one leads; null until another one has reached it
    http_url    text not null default '',            -- where its HTTP listens; '' until it does
    frames      text not null default '',            -- host:port of its frame port
    timeline    text not null,                       -- the last one of PostgreSQL in which it found nothing missing
    is_expelled boolean not null default false,      -- it gets no new connection
    last_seen   timestamptz not null default now()   -- its last sign of life, while it is not alone
);

-- The metaserver that serves a space and has its leases. Only that one deletes the row, or the end of its own row.
create table meta.homes (
    space  bigint primary key,
    run    text not null references meta.metaservers on delete cascade,
    since  timestamptz not null default clock_timestamp()  -- when the home last found this row
);
create index on meta.homes (run);
comment on column meta.spaces.home is 'not used: see meta.homes';

-- The settings that all metaservers must share. The first metaserver writes them.
create table meta.shared_settings (
    one       boolean primary key default true check (one),
    settings  text not null                          -- JSON
);

-- The codes of cv add-node --metaserver that were used.
create table meta.used_codes (
    code     text primary key,
    used_at  timestamptz not null default now()
);
