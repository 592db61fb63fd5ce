-- The bytes of chunks that cv purge has taken from the history. Cleaning frees them however few they are, once nothing
-- uses them, and off-site backups leave them out (upkeep/purgedbytes.py). A row stays as long as that of its chunk.
create table meta.purged_bytes (
    chunk bigint primary key,
    -- The purged ranges. The history may still use parts of them. Cleaning removes those that present files use.
    ranges int8multirange not null,
    -- The part of ranges that cleaning has not found unused yet.
    pending int8multirange not null,
    -- How often ranges were added, so that cleaning notices a purge during its pass.
    notes bigint not null default 1,
    -- When cleaning last looked for the extents that use the ranges, or else the time of the first purge.
    checked_at timestamptz not null default meta.now()
);
create index purged_bytes_pending on meta.purged_bytes (checked_at) where not isempty(pending);

alter table meta.unused_pages
    -- The unused purged bytes. They are freed, too, although their pages may be in use.
    add column purged int8multirange not null default '{}',
    -- No earlier pass has found some of the purged bytes. So the chunk's object in a bucket must be written anew.
    add column has_newly_purged boolean not null default false,
    -- When the chunkservers last failed to free these bytes; null: they have not failed.
    add column failed_at timestamptz;
