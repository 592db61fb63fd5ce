-- Stores of objects that keep sealed chunks. Their addresses and keys are known only to their gateways.
create table meta.buckets (
    bucket        text primary key,                     -- its name in commands
    proof         text not null default '',             -- by which a gateway on another machine shows that it has the key
    after_s       float8 not null default 604800,       -- a chunk moves so long after its seal, or when disks get full
    settle_s      float8 not null default 3600,         -- its replicas stay so long after the upload
    limit_bytes   bigint not null default 0,            -- 0: none
    draining      boolean not null default false,       -- an operator wants it empty
    refusal       text not null default '',             -- why the last upload has failed; only for operators
    objects       bigint not null default 0,            -- kept by the trigger below, as is stored_bytes
    stored_bytes  bigint not null default 0,
    scrubbed_at   timestamptz not null default now()    -- when the last object was chosen for a check
);

-- A gateway is a server with a bucket. It has no rows in meta.replicas, so losing it causes no copying.
alter table meta.servers
    add column bucket text,                             -- null: it stores chunks on a disk
    add column bucket_owner text not null default '',   -- the history that may change the bucket; '': not known
    add column bucket_trouble text not null default ''; -- why it cannot reach the bucket; only for operators
create index servers_of_buckets on meta.servers (bucket) where bucket is not null;

-- states of an object: 1 SENDING (it may exist; nothing relies on it), 2 SENT (it waits to be verified),
-- 3 STORED (it counts as all copies), 4 BAD (missing or damaged), 5 RETURNING (good, but disks get replicas again),
-- 6 DOOMED (the database knows no such chunk)
create table meta.objects (
    chunk        bigint primary key,
    bucket       text not null,
    state        smallint not null,
    size_bytes   bigint not null,
    changed_at   timestamptz not null default clock_timestamp(), -- of its state
    due_at       timestamptz,                           -- when to verify it, or to delete a DOOMED one; null: no plan
    verified_at  timestamptz
);
create index objects_due on meta.objects (due_at) where due_at is not null;
create index objects_by_state on meta.objects ((bucket || ''), state, verified_at nulls first); -- as with "+ 0"
create index objects_returning on meta.objects (changed_at) where state = 5;

create function meta.count_objects() returns trigger language plpgsql as $$
begin
    update meta.buckets set objects = objects - 1, stored_bytes = stored_bytes - old.size_bytes
        where bucket = old.bucket;
    update meta.buckets set objects = objects + 1, stored_bytes = stored_bytes + new.size_bytes
        where bucket = new.bucket;
    return null;
end $$;
create trigger count_objects after insert or delete or update of bucket, size_bytes on meta.objects
    for each row execute function meta.count_objects();
