-- A chunk's id is the next value of this sequence, less a random number below the step (database/randomids.py).
alter sequence meta.chunk_ids increment by 1048576;

-- The marks that were left in backup targets and buckets. Only the latest ones of each kind are kept.
create table meta.left_marks (
    kind    text not null,                        -- 'target' or 'bucket'
    number  bigint not null,                      -- rises by one
    run     text not null,                        -- random, so that another copy of this database has another one
    primary key (kind, number, run)
);

-- Who has shown a mark that this database lacks. Rows count only while their history is the present one.
create table meta.witnesses (
    history  text not null,
    kind     text not null,                       -- 'target', 'bucket' or 'device'
    primary key (history, kind)
);

alter table meta.chunks
    add column needs_digest boolean not null default true,  -- its copies are still to be compared with its digest
    add column has_unique_id boolean not null default false; -- false: a rollback may have given its id out twice
alter table meta.chunks alter column has_unique_id set default true;
create index chunks_without_digest on meta.chunks (chunk) where needs_digest and state = 2;

-- The contents of sealed chunks. With has_unique_id, a digest is from the time of writing, and decides between copies.
create table meta.digests (
    chunk        bigint primary key,
    fingerprint  text not null,                   -- of the first value of packed; it never changes
    packed       bytea not null                   -- a Digest of the protocol; it follows the cleaning of the chunk
);

-- Copies whose contents differ from the digest of their chunk or, if there is none, from each other.
create table meta.differing_copies (
    chunk   bigint not null,
    server  bigint not null,                      -- 0: the object in a bucket
    primary key (chunk, server)
);

create function meta.forget_digest() returns trigger language plpgsql as $$
begin
    delete from meta.digests where chunk = old.chunk;
    delete from meta.differing_copies where chunk = old.chunk;
    return null;
end $$;
create trigger forget_digest after delete on meta.chunks for each row execute function meta.forget_digest();

-- The off-site backups are in a bucket that also has the only copy of contents.
alter table meta.offsite add column is_same_bucket boolean not null default false;
