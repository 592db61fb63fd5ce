-- The index for searching names. It is made from meta.dentries when a space is first searched, and then follows the
-- oplog. Unlogged: a crash or a failover empties both tables, and the next search makes them again.
create unlogged table meta.name_index (
    space   bigint not null,
    parent  bigint not null,
    name    bytea not null,
    folded  bytea not null,     -- the name without case and accents
    grams   bigint[] not null,  -- each three bytes of that, with the space in the high bits
    primary key (space, parent, name)
);
create index name_index_by_grams on meta.name_index using gin (grams) with (gin_pending_list_limit = 512);

-- This row is the lock for its part of meta.name_index.
create unlogged table meta.name_indexed (
    space     bigint primary key,
    seq       bigint not null default -1,     -- the operations after this one are still to be applied
    is_built  boolean not null default false,
    parent    bigint not null default 0,      -- until it is built: the last name that was read
    name      bytea not null default ''
);

-- Where an inode of the past lay, for guests. Only a query with "ino + 0" can use it: see 0024.
create index past_dentries_by_inode on meta.past_dentries ((ino + 0), (space + 0)) where ino + 0 is not null;
