-- Sealed chunks with blocks that no running server has. Their replicas are BAD, and none is removed until the chunk is
-- whole again. Repair writes these rows from what the servers answer, so a row can be deleted at any time.
create table meta.partial_chunks (
    chunk      bigint primary key,
    lost       integer[] not null,  -- the numbers of these blocks
    holders    bigint[] not null,   -- the servers that have all other blocks
    examined   bigint[] not null,   -- the servers that have no block beyond those of the holders
    files      bigint[],            -- some of the present files that need a lost block; null: not known yet
    files_for  text                 -- the use of the chunk when files was filled
);
