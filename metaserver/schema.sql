-- The present schema meta, for reading. The servers do not use this file: they run the migrations in
-- cloudverge_metaserver/schema. After a new migration, run: ./dev run python -m tests.schemas
-- That command writes the statements again, and keeps the comments. So correct a comment here, not in a migration.

create schema meta;
set check_function_bodies = off;

-- Connections have meta before pg_catalog in their search_path, so these two replace PostgreSQL's own in all queries.
-- The default of a new column must name them: meta.now().
create function meta.now() returns timestamp with time zone language plpgsql stable as $$
declare
    unsaved_s bigint := meta.unsaved_s();
begin
    return coalesce((
        select least(
            greatest(pg_catalog.now() - shift, valid_from, to_timestamp(unsaved_s)),
            greatest(valid_until, to_timestamp(unsaved_s + 30))
        ) from meta.clock where one
    ), pg_catalog.now());
end $$;

create function meta.clock_timestamp() returns timestamp with time zone language plpgsql as $$
declare
    unsaved_s bigint := meta.unsaved_s();
begin
    return coalesce((
        select least(
            greatest(pg_catalog.clock_timestamp() - shift, valid_from, to_timestamp(unsaved_s)),
            greatest(valid_until, to_timestamp(unsaved_s + 30))
        ) from meta.clock where one
    ), pg_catalog.clock_timestamp());
end $$;

create sequence meta.chunk_ids start 1 increment 1048576;

create sequence meta.server_ids start 1 increment 1;

create sequence meta.session_ids start 1 increment 1;

create sequence meta.incarnation_ids start 1 increment 1;

create sequence meta.metaserver_ranks start 1 increment 1;

create unlogged sequence meta.clock_unsaved start 1 increment 1;

-- Ed25519 keys that sign this cluster's chunk tickets and server tickets. Several metaservers share them.
create table meta.signing_keys (
    -- key id, as in the tickets' header
    kid text not null,
    -- raw private key, 32 bytes
    private bytea not null,
    -- the newest key signs, all are published
    created_at timestamptz not null default meta.now(),
    -- no longer published once the last ticket has run out
    retired_at timestamptz,
    -- Signing keys rotate (access/ownkeys.py). A key is published until retired_at, and the newest one whose signs_from
    -- has come signs. Afterwards its row stays with an empty private key: the first row names the database.
    signs_from timestamptz not null default meta.now(),
    primary key (kid)
);

-- The keys auth published last: a metaserver that starts while auth is away still knows its users.
create table meta.known_keys (
    -- key id
    kid text not null,
    -- raw public key, base64url
    public text not null,
    -- when auth last published it
    seen_at timestamptz not null default meta.now(),
    primary key (kid)
);

-- One namespace tree each. This row is the lock for everything in it.
create table meta.spaces (
    -- id, given by auth
    space bigint not null,
    -- of the last committed operation
    seq bigint not null default 0,
    -- the oldest seq still in the oplog
    feed_from bigint not null default 1,
    -- next free inode or dentry id; given out in ranges
    next_id bigint not null default 1024,
    -- limit of used_bytes; 0: none. Learnt from tickets
    quota_bytes bigint not null default 0,
    -- limit of used_inodes; 0: none
    quota_inodes bigint not null default 0,
    -- logical bytes mapped by extents of committed inodes
    used_bytes bigint not null default 0,
    -- committed inodes, root and orphans included
    used_inodes bigint not null default 1,
    -- R of new chunks
    replicas smallint not null,
    -- raised by every takeover; a batch with a lower one is refused
    lease_epoch bigint not null default 0,
    -- highest seen in a ticket; one with a lower one is refused
    membership_epoch bigint not null default 0,
    -- metaserver that serves this space; null: any
    home text,
    -- raised when the home moves
    home_epoch bigint not null default 0,
    created_at timestamptz not null default meta.now(),
    -- Whoever locks a space's row also raises this number: what a metaserver remembers of the space from its last
    -- transaction is still true as long as the number is the same (see cloudverge_metaserver.kept).
    revision bigint not null default 0,
    -- The owner's own quota counts all spaces he owns; learnt from tickets like that of the space. 0: none.
    owner bigint not null default 0,
    owner_quota_bytes bigint not null default 0,
    owner_quota_inodes bigint not null default 0,
    lost_ids bigint,
    -- Inode numbers from here on, as many as a restore leaves out, were given out after the backup; null: never
    -- restored.
    lost_ids_count bigint,
    -- the last moment; -1: keep no history
    moment_seq bigint not null default 0,
    -- and its number
    moment_number bigint not null default 0,
    -- the next change records a moment
    moment_due timestamptz not null default meta.now(),
    -- the shortest time between two moments
    moment_every_s integer not null default 60,
    -- the last commit
    changed_at timestamptz not null default meta.now(),
    -- see upkeep/thinning; null: the cluster's
    retention text,
    -- When files were last copied from the past. For a while after that, the history may be larger: see
    -- upkeep/thinning.
    copied_back_at timestamptz,
    primary key (space)
);
create index spaces_by_owner on meta.spaces (owner);

create table meta.inodes (
    space bigint not null,
    -- inode number; 1 is the root
    ino bigint not null,
    -- file type and permissions, as st_mode
    mode integer not null,
    -- owner
    uid bigint not null,
    -- group
    gid bigint not null,
    -- names; of a folder 2 + sub-folders; 0: an orphan
    nlink bigint not null,
    -- bytes; of a symlink its target's length, of a folder 0
    size bigint not null,
    -- last access that was recorded
    atime_ns bigint not null,
    -- last change of content
    mtime_ns bigint not null,
    -- last change of anything
    ctime_ns bigint not null,
    -- birth
    btime_ns bigint not null,
    -- device number of a device node
    rdev bigint not null default 0,
    -- of a folder: where it is; otherwise 0
    parent bigint not null default 0,
    -- of a folder: names in it; otherwise 0
    entries bigint not null default 0,
    -- of a symlink
    target bytea not null default '\x',
    -- seq of the last change
    version bigint not null,
    -- How many bytes below a file's size no extent maps: what it takes up is size - hole_bytes.
    hole_bytes bigint not null default 0,
    -- A packed Upload (cloudverge_protocol/inodes.py) while a device has the rest of a closed file; else empty.
    upload bytea not null default '\x',
    primary key (space, ino)
) with (fillfactor=90);
create index inodes_uploading on meta.inodes (substr(upload, 1, 8)) where upload <> '\x'::bytea;

create table meta.dentries (
    space bigint not null,
    -- folder
    parent bigint not null,
    -- any bytes but / and NUL, at most 255
    name bytea not null,
    -- what it names
    ino bigint not null,
    -- file type bits of that inode
    kind integer not null,
    -- id, grows with age: order and cookie of listings
    dentry bigint not null,
    -- seq of the last change
    version bigint not null,
    item bigint,
    -- Items: see commit/items.py. A null item is the number of the inode. Once an item has passed to another inode, all
    -- its later names state it. Names from before this migration have the generation 0, and hard links among them -1.
    generation bigint not null default 0,
    born_ns bigint,
    moved_seq bigint,
    is_shared boolean,
    primary key (space, parent, name)
);
-- Listings go by dentry id. Not unique: ids come from untrusted mounts, and a doubled one must be able to spoil no more
-- than the listing of its own folder. "parent + 0": a planner that knows nothing yet of a young table must not take
-- this index for a look-up by name, which would read whole folders; so each query can use one index only.
create index dentries_by_age on meta.dentries ((space - 0), (parent + 0), dentry);
-- From an inode to its names: whether a file lies below a folder is asked for every operation of a session that is
-- confined to a sub-tree. "+ 0": as with dentries_by_age.
create index dentries_by_inode on meta.dentries ((space + 0), (ino + 0));
-- No other index has these expressions, so wrong statistics cannot lead a query to another one: see 0018.
create index dentries_by_item on meta.dentries ((item + 0), (space * 1)) where (item + 0) is not null;
create index dentries_of_folders on meta.dentries ((space * 1), (parent - 0)) where kind = 16384 and (parent - 0) is not null;

-- Extents, packed per inode and region of 64 MiB of the file.
create table meta.extents (
    space bigint not null,
    ino bigint not null,
    -- file offset / 64 MiB
    region bigint not null,
    -- number of extents in packed
    pieces integer not null,
    -- format byte 1, then msgpack [[offset, length, chunk, chunk offset], ...]
    packed bytea not null,
    version bigint not null,
    primary key (space, ino, region)
) with (fillfactor=80);

create table meta.xattrs (
    space bigint not null,
    ino bigint not null,
    -- at most 255 bytes
    name bytea not null,
    -- at most 64 KiB
    value bytea not null,
    version bigint not null,
    primary key (space, ino, name)
);

-- Inodes without a name that are still open in a mount.
create table meta.orphans (
    space bigint not null,
    ino bigint not null,
    -- who has it open; only this one may reap it
    session bigint not null,
    -- reaped by the metaserver when this one is closed
    incarnation bigint not null,
    -- seq at which it lost its last name
    version bigint not null,
    primary key (space, ino, session)
);
create index orphans_by_incarnation on meta.orphans (incarnation);

-- Committed operations of each space, for other mounts, for mounts that come back, and for the curious.
create table meta.oplog (
    space bigint not null,
    -- 1, 2, ... without a gap
    seq bigint not null,
    -- 0: the metaserver itself
    session bigint not null,
    -- as the entry was born; 0 with session 0
    incarnation bigint not null,
    -- as the entry was born; 0 with session 0
    number bigint not null,
    -- msgpack of the operation
    op bytea not null,
    at timestamptz not null default meta.now(),
    vacated bytea,
    vacated_ns bigint,
    -- The departure that an operation has caused. vacated: the folder in eight bytes, and the name.
    departure bytea,
    -- The names that folders, symlinks and special files have left, in the form of the column vacated. One rename can
    -- end two of them. They tell which deleted files the trash did not list at an earlier seq: see
    -- namespace/trashentries.py.
    vacated_by_others bytea[],
    -- An exchange of two files has two departures. The name of the second one is the first of vacated_by_others.
    second_departure bytea,
    primary key (space, seq)
);
create index oplog_departures on meta.oplog (vacated, (space + 0), seq) where vacated is not null;
create index oplog_second_departures on meta.oplog ((vacated_by_others[1]), (space + 0), seq) where second_departure is not null;

-- Chunkservers.
create table meta.servers (
    server bigint not null default nextval('meta.server_ids'::regclass),
    -- made by the server, kept in its data folder
    uuid text not null,
    -- of the frame port, as clients reach it
    host text not null,
    frame_port integer not null,
    http_url text not null,
    -- failure domain above the host
    rack text not null default '',
    -- shared key of its receipts; never leaves this table
    receipt_key bytea not null,
    capacity_bytes bigint not null default 0,
    -- as it reported last, promises to OPEN chunks taken off
    free_bytes bigint not null default 0,
    -- what its OPEN chunks may still grow by
    open_bytes bigint not null default 0,
    -- replicas it holds
    chunks bigint not null default 0,
    -- it says it can take no more
    "full" boolean not null default false,
    -- an operator wants it empty
    draining boolean not null default false,
    registered_at timestamptz not null default meta.now(),
    -- last heartbeat
    last_seen timestamptz not null default meta.now(),
    -- Servers may share a disk, and then they share its room. the same for all on one; '': unknown
    disk text not null default '',
    -- open_bytes not taken off
    disk_free_bytes bigint not null default 0,
    -- Storage nodes that an operator removes. Their rows stay: if the disk of one that was thought dead comes back
    -- under new credentials, its replicas count again. whose token it registered with; '': the cluster's
    node text not null default '',
    -- null: it belongs to the cluster
    removed_at timestamptz,
    -- what its chunks use on the disk
    stored_bytes bigint not null default 0,
    -- a history that lacks chunks which this server has
    ahead_of text not null default '',
    -- the name of its data folder, if cv up runs it
    folder text not null default '',
    -- null: it stores chunks on a disk
    bucket text,
    -- the history that may change the bucket; '': not known
    bucket_owner text not null default '',
    -- why it cannot reach the bucket; only for operators
    bucket_trouble text not null default '',
    -- While the leader keeps the heartbeats of a server in its memory, last_seen is 'infinity': see
    -- chunks/idleservers.py. then: the last heartbeat that was stored
    last_stored timestamptz,
    -- The bytes that a server must free before its own limit (--capacity-bytes) allows a new chunk. 0: none, or
    -- unknown.
    over_limit_bytes bigint not null default 0,
    available_bytes bigint,
    -- available_bytes: the free space of the server's file system, including the reserve, less the unused pages that a
    -- file system without holes has kept. So it can be negative. null: the server does not report it. freed_bytes: all
    -- that the server has ever freed. freed_since_start: its own count of that, as last reported.
    freed_bytes bigint not null default 0,
    freed_since_start bigint not null default 0,
    unique (uuid),
    primary key (server)
);
create index servers_of_buckets on meta.servers (bucket) where bucket is not null;

-- states of a chunk: 1 OPEN, 2 SEALED, 3 DAMAGED (no reachable replica reaches the length it must have: it waits), 4
-- DELETED (nothing refers to it; its replicas are being removed)
create table meta.chunks (
    chunk bigint not null default nextval('meta.chunk_ids'::regclass),
    space bigint not null,
    state smallint not null default 1,
    -- of the append right; raised by a seal
    epoch bigint not null default 1,
    -- whose writes may name it
    session bigint not null,
    -- whose appends it takes while OPEN
    incarnation bigint not null,
    -- it never grows past this
    limit_bytes bigint not null,
    -- D: what all replicas of its set have receipted
    durable_length bigint not null default 0,
    -- highest end of any extent ever committed
    committed_end bigint not null default 0,
    -- final length; null while OPEN
    sealed_length bigint,
    -- logical bytes that extents map to it
    live_bytes bigint not null default 0,
    -- incarnation whose journal may still name it; null: none
    pinned_by bigint,
    -- R
    wanted_replicas smallint not null,
    created_at timestamptz not null default meta.now(),
    sealed_at timestamptz,
    -- a seal was begun: no append right is given any more
    sealing boolean not null default false,
    -- last attempt to seal, repair or delete it
    tried_at timestamptz,
    -- last change of live_bytes or pin: the grace counts from here
    idle_since timestamptz not null default meta.now(),
    -- Cleaning frees the disk space of unused pages in chunks that are partly in use. live_bytes when it was cleaned
    -- last; null: never
    kept_bytes bigint,
    -- live_bytes counts what the past needs, too. Its part in it:
    past_bytes bigint not null default 0,
    -- its copies are still to be compared with its digest
    needs_digest boolean not null default true,
    -- false: a rollback may have given its id out twice
    has_unique_id boolean not null default true,
    -- Cleaning has examined the chunk, and has never found an unused page. So it may be pinned again: see chunks/repin.
    has_all_pages boolean not null default false,
    found_bytes bigint default 0,
    -- The size of the pages that cleaning has found unused, and the part of that which chunkservers have freed. null:
    -- an earlier release has cleaned the chunk, and cleaning has not searched it, or freed its pages, since.
    freed_bytes bigint default 0,
    primary key (chunk)
);
-- "+ 0": as with dentries_by_age
create index chunks_by_space on meta.chunks ((space + 0), chunk) where state <> 4;
create index chunks_dead on meta.chunks (idle_since) where (state = any (array[2, 3])) and live_bytes = 0 and pinned_by is null;
create index chunks_deleted on meta.chunks (idle_since) where state = 4;
create index chunks_held on meta.chunks (space) where pinned_by is not null;
create index chunks_past on meta.chunks (space) where past_bytes > 0;
create index chunks_pinned on meta.chunks (pinned_by) where pinned_by is not null;
-- Chunks in which much has become unused since then; the condition is that of the job "clean".
create index chunks_unclean on meta.chunks (space) where state = 2 and pinned_by is null and live_bytes > 0 and ((coalesce(kept_bytes, sealed_length) - live_bytes + past_bytes) * 8) > sealed_length;
create index chunks_unsealed on meta.chunks (incarnation) where state = any (array[1, 3]);
create index chunks_without_digest on meta.chunks (chunk) where needs_digest and state = 2;

-- states of a replica: 1 OPEN (member of an OPEN chunk), 2 GOOD (verified over the whole seal, and sealed), 3 UNTOLD
-- (verified over the whole seal, has not confirmed it yet), 4 BAD (member with bad blocks), 5 STALE (was left out of
-- the set by a seal), 6 DOOMED (to be removed from its server)
create table meta.replicas (
    chunk bigint not null,
    server bigint not null,
    state smallint not null default 1,
    -- in the append chain
    "position" smallint not null,
    -- highest length it has receipted in the chunk's epoch
    receipted bigint not null default 0,
    changed_at timestamptz not null default meta.now(),
    primary key (chunk, server)
);
-- "+ 0": as with dentries_by_age
create index replicas_by_server on meta.replicas ((server + 0), state);
create index replicas_unwell on meta.replicas (state, changed_at) where state = any (array[3, 4, 5, 6]);

-- One mount of one space by one device: a cache folder.
create table meta.sessions (
    session bigint not null default nextval('meta.session_ids'::regclass),
    space bigint not null,
    user_id bigint not null,
    -- 16 random bytes kept in the cache folder
    cache_id bytea not null,
    -- as in the ticket that opened it last
    device bigint not null,
    -- shown to others who wait for it
    device_name text not null,
    -- for people
    mountpoint text not null default '',
    opened_at timestamptz not null default meta.now(),
    -- clean end; null: open, or died
    closed_at timestamptz,
    -- A session belongs to one right: what a grant reaches must not be widened by its user's own membership. of auth;
    -- 0: a member's
    grant_id bigint not null default 0,
    -- as in the ticket that opened it last
    user_name text not null default '',
    -- last renewal of a reader, which has no lease
    read_at timestamptz,
    unique (space, cache_id, user_id, grant_id),
    primary key (session)
);

-- One start of a session's mount.
create table meta.incarnations (
    incarnation bigint not null default nextval('meta.incarnation_ids'::regclass),
    session bigint not null,
    space bigint not null,
    -- highest entry number applied
    high_water bigint not null default 0,
    opened_at timestamptz not null default meta.now(),
    -- replaced by a later incarnation or another session, or closed
    fenced_at timestamptz,
    -- its pins and orphans are gone (closed, or 7 days after it was fenced)
    released_at timestamptz,
    -- the journal has been shipped: no entry of it can come any more
    closed_at timestamptz,
    -- it began after the backup
    adopted boolean not null default false,
    former_device bigint,
    -- The device of an incarnation, if its session has got another device or name since; null: that of the session.
    former_name text,
    primary key (incarnation, session)
);
create index incarnations_by_session on meta.incarnations (session);
create index incarnations_unreleased on meta.incarnations (fenced_at) where released_at is null;

-- Ids given to incarnations; a create may use those of its own session only.
create table meta.id_ranges (
    incarnation bigint not null,
    first bigint not null,
    count bigint not null,
    session bigint not null,
    primary key (incarnation, first)
);
create index id_ranges_by_session on meta.id_ranges (session);

-- Who may change a space, or a sub-tree of it, without asking.
create table meta.leases (
    space bigint not null,
    session bigint not null,
    incarnation bigint not null,
    -- spaces.lease_epoch when it was granted
    epoch bigint not null,
    granted_at timestamptz not null,
    -- on PostgreSQL's clock
    expires_at timestamptz not null,
    -- What is promised of an owner's quota is kept with the lease, so that no byte is promised twice; how much that may
    -- be is decided in cloudverge_metaserver.quotas, which the functions of 0003 said once more. the level
    -- spaces.used_bytes may
    promised_bytes bigint not null default 0,
    -- reach; 0: no promise
    promised_inodes bigint not null default 0,
    -- it answers recalls; false: it is alone
    shares boolean not null default false,
    grown_bytes bigint not null default 0,
    -- Several sessions of a space can have a promise of its quota. Each is a level of the session's own growth.
    grown_inodes bigint not null default 0,
    primary key (space, session)
);

-- Who did what to which file from which device. Made from the oplog behind the commits, a few seconds later, and kept
-- when the oplog is pruned. Each row's hash covers the row and the hash before it, so one that is changed, taken out or
-- slipped in breaks the chain from there on. Rows are never updated; the oldest may be dropped (--audit-days).
create table meta.audit (
    space bigint not null,
    -- 1, 2, ... without a gap
    n bigint not null,
    -- of the operations that were put together here; those of other rows may
    seq_first bigint not null,
    -- lie between them
    seq_last bigint not null,
    -- commit of the first
    at timestamptz not null,
    -- 0: the metaserver itself
    user_id bigint not null,
    -- as of then
    user_name text not null,
    -- 0: a machine's token, or the metaserver itself
    device bigint not null,
    -- as of then
    device_name text not null,
    session bigint not null,
    -- created, wrote, changed, renamed, linked, removed, replaced
    action text not null,
    -- to what
    ino bigint not null,
    -- folder and name that were made or taken away; of a rename, the old ones;
    parent bigint,
    -- null where no name was touched
    name bytea,
    -- of a rename: the new ones
    new_parent bigint,
    new_name bytea,
    -- for people
    detail text not null,
    -- hash of the row before; of the first row empty
    prev bytea not null,
    -- BLAKE2b-256, see cloudverge_metaserver.auditrows
    hash bytea not null,
    primary key (space, n)
);
create index audit_by_ino on meta.audit (space, ino, n);
-- Finds what a path named before it was removed, renamed or replaced.
create index audit_departures on meta.audit (space, parent, name, n) where action = any (array['removed'::text, 'renamed'::text, 'replaced'::text]);
create index audit_names on meta.audit (space, ino, n) where name is not null;

-- How far each space's oplog has been told. This row is the lock for its part of meta.audit.
create table meta.audited (
    space bigint not null,
    -- the last operation that is in meta.audit
    seq bigint not null default 0,
    -- its last row
    n bigint not null default 0,
    -- and that row's hash
    hash bytea not null default '\x',
    -- the oldest row that is kept
    first_n bigint not null default 1,
    -- and what its prev must be
    first_prev bytea not null default '\x',
    -- The lines after this one are not in meta.audit_folders yet.
    indexed_n bigint not null default 0,
    primary key (space)
);

create table meta.removed_nodes (
    -- its token is refused for ever
    node text not null,
    removed_at timestamptz not null default meta.now(),
    primary key (node)
);

-- Backups of this database. Contents of files that were deleted since are kept, so that they can be restored, too.
create table meta.backups (
    -- of its folder
    name text not null,
    -- the backup contains everything that was committed before
    taken_at timestamptz not null default meta.clock_timestamp(),
    -- null: it is being made, or this has failed
    finished_at timestamptz,
    -- the contents that it needs are kept until then
    keeps_until timestamptz not null,
    -- made every day; keeps nothing if the chunkservers get full
    automatic boolean not null default false,
    -- of its folder
    size_bytes bigint not null default 0,
    open_chunks bigint[],
    -- After a restore, the chunks that were open may have bytes of the lost changes at their end. A row with these
    -- columns keeps only those of them that turn out to be longer than the restored database knew.
    open_lengths bigint[],
    primary key (name)
);

-- The pages that cleaning found unused, until no backup needs them.
create table meta.unused_pages (
    chunk bigint not null,
    -- no file has used them since
    found_at timestamptz not null,
    -- one byte for each page of 4 KiB, 1: in use; compressed (zlib)
    pages bytea not null,
    -- Servers that were away when these pages were to be freed. They free them after their return. null: no server has
    -- been asked yet
    waits_for bigint[],
    primary key (chunk, found_at)
);
create index unused_pages_by_age on meta.unused_pages (found_at);

-- Chunks from this number on were made after a backup that was restored. Chunkservers still have them.
create table meta.lost_chunks (
    first bigint not null,
    -- the restore
    since timestamptz not null default meta.now(),
    primary key (first)
);

-- History: earlier states of a space. A *moment* is a seq that can be viewed later. A row that is replaced or deleted
-- goes to a table past_..., if a moment lies in the time in which it was true: version <= moment < until.
create table meta.moments (
    space bigint not null,
    -- the high bits of inode numbers in this moment, see cloudverge_protocol/moments.py
    number bigint not null,
    -- the last operation before it
    seq bigint not null,
    -- when that was committed
    at timestamptz not null,
    -- The age of a moment counts from its end: the last commit before the next moment. All states of files that are in
    -- no later moment had ended by then. Thinning stores it before it removes the next moment; null: it is not stored
    -- yet.
    lasted interval,
    primary key (space, number)
);
create index moments_by_seq on meta.moments (space, seq);

-- Moments with a name. They stay until a user deletes the name.
create table meta.snapshots (
    space bigint not null,
    -- where the user made it
    folder bigint not null,
    name bytea not null,
    -- of the moment
    number bigint not null,
    made_at timestamptz not null default meta.now(),
    made_by text not null default '',
    -- Editors cannot delete the snapshots of owners. Of earlier ones, only those of the owner for the quota are known.
    by_owner boolean not null default false,
    primary key (space, folder, name)
);

-- until: seq of the change that ended the row. deleted: the file or folder was deleted then, and is in the trash.
create table meta.past_inodes (
    space bigint not null,
    ino bigint not null,
    mode integer not null,
    uid bigint not null,
    gid bigint not null,
    nlink bigint not null,
    size bigint not null,
    atime_ns bigint not null,
    mtime_ns bigint not null,
    ctime_ns bigint not null,
    btime_ns bigint not null,
    rdev bigint not null,
    parent bigint not null,
    entries bigint not null,
    target bytea not null,
    version bigint not null,
    hole_bytes bigint not null,
    until bigint not null,
    deleted boolean not null,
    ended_at timestamptz not null default meta.now(),
    upload bytea not null default '\x',
    primary key (space, ino, until)
);
-- "space + 0": as with dentries_by_age
create index past_inodes_by_end on meta.past_inodes ((space + 0), until);
create index past_inodes_trash on meta.past_inodes ((space + 0), ended_at) where deleted and (space + 0) is not null;

create table meta.past_dentries (
    space bigint not null,
    parent bigint not null,
    name bytea not null,
    ino bigint not null,
    kind integer not null,
    dentry bigint not null,
    version bigint not null,
    until bigint not null,
    deleted boolean not null,
    ended_at timestamptz not null default meta.now(),
    item bigint,
    generation bigint not null default 0,
    -- A deleted save that lasted for less than a minute. It is in the trash only because its item is older, and leaves
    -- the trash when a later save continues that item: see commit/history.py.
    is_brief boolean,
    primary key (space, parent, name, until)
);
create index past_dentries_brief on meta.past_dentries ((space + 0)) where is_brief and deleted;
create index past_dentries_by_age on meta.past_dentries ((space - 0), (parent + 0), dentry);
create index past_dentries_by_end on meta.past_dentries ((space + 0), until);
-- Where an inode of the past lay, for guests. Only a query with "ino + 0" can use it: see 0024.
create index past_dentries_by_inode on meta.past_dentries ((ino + 0), (space + 0)) where (ino + 0) is not null;
create index past_dentries_by_item on meta.past_dentries ((item + 0), (space * 1), deleted, (until + 0)) where (item + 0) is not null;
-- These indexes let the trash and a purge find their folders without reading the names of all files in them. No other
-- index has these expressions, so wrong statistics cannot lead a query to another one: see 0018.
create index past_dentries_deleted_by_folder on meta.past_dentries ((space * 1), (parent * 1), (until * 1)) where deleted and (parent * 1) is not null;
-- Finds the last deleted name of a file in one step, also among thousands of hard links.
create index past_dentries_deleted_by_inode on meta.past_dentries ((ino * 1), (space * 1), (until * 1)) where deleted and (ino * 1) is not null;
create index past_dentries_of_folders on meta.past_dentries ((space * 1), (parent - 0)) where kind = 16384 and (parent - 0) is not null;
create index past_dentries_trash on meta.past_dentries ((space + 0), ended_at) where deleted and (space + 0) is not null;

create table meta.past_extents (
    space bigint not null,
    ino bigint not null,
    region bigint not null,
    pieces integer not null,
    packed bytea not null,
    version bigint not null,
    until bigint not null,
    deleted boolean not null,
    ended_at timestamptz not null default meta.now(),
    primary key (space, ino, region, until)
);
create index past_extents_by_end on meta.past_extents ((space + 0), until);
create index past_extents_trash on meta.past_extents ((space + 0), ended_at) where deleted and (space + 0) is not null;

create table meta.past_xattrs (
    space bigint not null,
    ino bigint not null,
    name bytea not null,
    value bytea not null,
    version bigint not null,
    until bigint not null,
    deleted boolean not null,
    ended_at timestamptz not null default meta.now(),
    primary key (space, ino, name, until)
);
create index past_xattrs_by_end on meta.past_xattrs ((space + 0), until);
create index past_xattrs_trash on meta.past_xattrs ((space + 0), ended_at) where deleted and (space + 0) is not null;

-- Moments between these were removed. Rows that were true only there are still to be deleted.
create table meta.past_gaps (
    space bigint not null,
    -- the kept moment before
    low bigint not null,
    -- the kept moment after
    high bigint not null,
    primary key (space, low, high)
);

-- States of this database that servers remember. A copy that lacks one of them is older than their contents.
create table meta.marks (
    -- random, for each start of a metaserver
    run text not null,
    -- rises after changes of files
    number bigint not null,
    primary key (run)
);

-- The off-site backups of this cluster, for cv status and the metrics. cv offsite writes it. At most one row.
create table meta.offsite (
    one boolean not null default true,
    -- a folder or an s3:// address; only administrators may see it
    target text not null,
    -- as in public.cluster. With another one, backups are paused
    history text not null,
    -- when this target was chosen
    set_at timestamptz not null default meta.now(),
    -- the state in the newest complete backup; null: there is none
    complete_at timestamptz,
    -- why the last run failed; only administrators may see it
    trouble text not null default '',
    -- the target is on a disk of the cluster
    is_same_disk boolean not null default false,
    -- a run renews it every ten seconds; null: it has ended
    running_at timestamptz,
    -- the progress of the last run
    sent_bytes bigint not null default 0,
    wanted_bytes bigint not null default 0,
    -- The off-site backups are in a bucket that also has the only copy of contents.
    is_same_bucket boolean not null default false,
    primary key (one),
    check (one)
);

-- The index for searching names. It is made from meta.dentries when a space is first searched, and then follows the
-- oplog. Unlogged: a crash or a failover empties both tables, and the next search makes them again.
create unlogged table meta.name_index (
    space bigint not null,
    parent bigint not null,
    name bytea not null,
    -- the name without case and accents
    folded bytea not null,
    -- each three bytes of that, with the space in the high bits
    grams bigint[] not null,
    primary key (space, parent, name)
);
create index name_index_by_grams on meta.name_index using gin (grams) with (gin_pending_list_limit='512');

-- This row is the lock for its part of meta.name_index.
create unlogged table meta.name_indexed (
    space bigint not null,
    -- the operations after this one are still to be applied
    seq bigint not null default '-1'::integer,
    is_built boolean not null default false,
    -- until it is built: the last name that was read
    parent bigint not null default 0,
    name bytea not null default '\x',
    primary key (space)
);

-- The keys of auth when the metaserver looked last. It repeats each rotation of auth, also one that it has missed.
create table meta.followed_keys (
    -- there is at most one row
    one boolean not null default true,
    -- key id; changes when auth drops its keys at once
    oldest text not null,
    -- key id; changes with each rotation
    newest text not null,
    primary key (one),
    check (one)
);

-- What the extended attributes of each space weigh (protocol/attributelimit.py): names, values, and 64 bytes for each.
create table meta.attribute_use (
    space bigint not null,
    -- kept by the triggers below, whoever changes meta.xattrs
    bytes bigint not null,
    -- what the space had when the limit came
    before_bytes bigint not null default 0,
    primary key (space)
);

create table meta.whole_log (
    one boolean
);

-- Stores of objects that keep sealed chunks. Their addresses and keys are known only to their gateways.
create table meta.buckets (
    -- its name in commands
    bucket text not null,
    -- by which a gateway on another machine shows that it has the key
    proof text not null default '',
    -- a chunk moves so long after its seal, or when disks get full
    after_s double precision not null default 604800,
    -- its replicas stay so long after the upload
    settle_s double precision not null default 3600,
    -- 0: none
    limit_bytes bigint not null default 0,
    -- an operator wants it empty
    draining boolean not null default false,
    -- why the last upload has failed; only for operators
    refusal text not null default '',
    -- kept by the trigger below, as is stored_bytes
    objects bigint not null default 0,
    stored_bytes bigint not null default 0,
    -- when the last object was chosen for a check
    scrubbed_at timestamptz not null default meta.now(),
    primary key (bucket)
);

-- states of an object: 1 SENDING (it may exist; nothing relies on it), 2 SENT (it waits to be verified), 3 STORED (it
-- counts as all copies), 4 BAD (missing or damaged), 5 RETURNING (good, but disks get replicas again), 6 DOOMED (the
-- database knows no such chunk)
create table meta.objects (
    chunk bigint not null,
    bucket text not null,
    state smallint not null,
    size_bytes bigint not null,
    -- of its state
    changed_at timestamptz not null default meta.clock_timestamp(),
    -- when to verify it, or to delete a DOOMED one; null: no plan
    due_at timestamptz,
    verified_at timestamptz,
    primary key (chunk)
);
-- as with "+ 0"
create index objects_by_state on meta.objects ((bucket || ''::text), state, verified_at nulls first);
create index objects_due on meta.objects (due_at) where due_at is not null;
create index objects_returning on meta.objects (changed_at) where state = 5;

-- The running metaservers. A row goes only when its process has no connection left, and can get none.
create table meta.metaservers (
    -- random, new with each start; in the names of its connections
    run text not null,
    -- its --name; '' for the first metaserver
    name text not null,
    -- the lowest one leads; null until another one has reached it
    rank bigint,
    -- where its HTTP listens; '' until it does
    http_url text not null default '',
    -- host:port of its frame port
    frames text not null default '',
    -- the last one of PostgreSQL in which it found nothing missing
    timeline text not null,
    -- it gets no new connection
    is_expelled boolean not null default false,
    -- its last sign of life, while it is not alone
    last_seen timestamptz not null default meta.now(),
    unique (name),
    primary key (run)
);

-- The metaserver that serves a space and has its leases. Only that one deletes the row, or the end of its own row.
create table meta.homes (
    space bigint not null,
    run text not null,
    -- when the home last found this row
    since timestamptz not null default meta.clock_timestamp(),
    primary key (space),
    foreign key (run) references meta.metaservers(run) on delete cascade
);
create index homes_run_idx on meta.homes (run);

-- The settings that all metaservers must share. The first metaserver writes them.
create table meta.shared_settings (
    one boolean not null default true,
    -- JSON
    settings text not null,
    primary key (one),
    check (one)
);

-- The codes of cv add-node --metaserver that were used.
create table meta.used_codes (
    code text not null,
    used_at timestamptz not null default meta.now(),
    primary key (code)
);

-- The marks that were left in backup targets and buckets. Only the latest ones of each kind are kept.
create table meta.left_marks (
    -- 'target' or 'bucket'
    kind text not null,
    -- rises by one
    number bigint not null,
    -- random, so that another copy of this database has another one
    run text not null,
    primary key (kind, number, run)
);

-- Who has shown a mark that this database lacks. Rows count only while their history is the present one.
create table meta.witnesses (
    history text not null,
    -- 'target', 'bucket' or 'device'
    kind text not null,
    primary key (history, kind)
);

-- The contents of sealed chunks. With has_unique_id, a digest is from the time of writing, and decides between copies.
create table meta.digests (
    chunk bigint not null,
    -- of the first value of packed; it never changes
    fingerprint text not null,
    -- a Digest of the protocol; it follows the cleaning of the chunk
    packed bytea not null,
    primary key (chunk)
);

-- Copies whose contents differ from the digest of their chunk or, if there is none, from each other.
create table meta.differing_copies (
    chunk bigint not null,
    -- 0: the object in a bucket
    server bigint not null,
    primary key (chunk, server)
);

-- The cluster clock: see cloudverge_wire/clusterclock.py. All times in this schema are cluster times, except
-- offsite.complete_at. one row; none: no server has run yet, and the date counts
create table meta.clock (
    one boolean not null default true,
    -- the cluster time when this row was written
    valid_from timestamptz not null,
    -- it stops here, until a server writes this row again
    valid_until timestamptz not null,
    -- the date minus the cluster time
    shift interval not null,
    -- of the machine that wrote this row, with the history
    boot text not null,
    -- its monotonic clock then
    uptime_s double precision not null,
    revision bigint not null default 0,
    primary key (one),
    check (one)
);

-- The times between leaps of the date. A restore and a boot of the machine are leaps, too.
create table meta.clock_periods (
    -- cluster time
    since timestamptz not null,
    -- the date minus the cluster time, as it was then
    seen_shift interval not null,
    -- the same, corrected if that date has turned out wrong
    shift interval not null,
    primary key (since)
);

-- Sessions that a metaserver renews in its memory: see access/idlesessions.py. While a session has a row here, it
-- counts as alive, whatever leases.expires_at and sessions.read_at say.
create table meta.idle_sessions (
    -- of that metaserver
    run text not null,
    -- new each time, so that a late deletion cannot meet a later row
    number bigint not null,
    space bigint not null,
    session bigint not null,
    incarnation bigint not null,
    -- the length of the leases that it gives
    lease_s double precision not null,
    primary key (run, number)
);
create index idle_sessions_session_idx on meta.idle_sessions (session);

-- What spaces.lost_ids was before each later restore. A device can stay away through several restores, and then send
-- files with these ids.
create table meta.earlier_lost_ids (
    space bigint not null,
    first bigint not null,
    count bigint not null,
    primary key (space, first),
    foreign key (space) references meta.spaces(space) on delete cascade
);

-- Which lines of meta.audit are about something below a folder, at any depth. The root has no rows. A job adds them for
-- many lines at a time. They only say where to look: readers check each line against the caller's rights.
create table meta.audit_folders (
    space bigint not null,
    folder bigint not null,
    first_n bigint not null,
    -- a number, big-endian: its bit k stands for line first_n + k
    lines bytea not null,
    primary key (space, folder, first_n)
);

-- History that was deleted before its retention was over. cv status reports a row for some days after deleted_at.
create table meta.early_losses (
    -- null: the row is about the holds of backups
    space bigint,
    reason text not null,
    states bigint not null,
    trash bigint not null,
    holds bigint not null,
    -- all that was deleted had ended before this time
    until timestamptz not null,
    deleted_at timestamptz not null,
    foreign key (space) references meta.spaces(space) on delete cascade
);
create unique index early_losses_by_space on meta.early_losses (coalesce(space, 0::bigint), reason);

-- This table has a row while the disks have so little room that history will soon be deleted early.
create table meta.history_at_risk (
    one boolean not null default true,
    -- true: history would give way now, but the last deletion has not made room.
    is_stopped boolean not null default false,
    primary key (one),
    check (one)
);

-- Sealed chunks with blocks that no running server has. Their replicas are BAD, and none is removed until the chunk is
-- whole again. Repair writes these rows from what the servers answer, so a row can be deleted at any time.
create table meta.partial_chunks (
    chunk bigint not null,
    -- the numbers of these blocks
    lost integer[] not null,
    -- the servers that have all other blocks
    holders bigint[] not null,
    -- the servers that have no block beyond those of the holders
    examined bigint[] not null,
    -- some of the present files that need a lost block; null: not known yet
    files bigint[],
    -- the use of the chunk when files was filled
    files_for text,
    primary key (chunk)
);

-- The operations whose replaced files the audit job had not yet reported to auth: see namespace/itemholders.py.
create table meta.unreported (
    space bigint not null,
    low bigint not null,
    high bigint not null,
    primary key (space)
);

-- For how long the trash is kept in spaces without a policy of their own: see database/clusterpolicy.
create table meta.cluster_trash (
    one boolean not null default true,
    -- without --retention
    default_days integer not null,
    -- by an administrator; null: --retention or default_days decides
    chosen_hours integer,
    primary key (one),
    check (one)
);

-- The words of documents, and the dates of photos and videos: see the package search. Backups leave these rows out. The
-- tables are logged all the same, because filling them again reads every file.
create table meta.file_facts (
    space bigint not null,
    ino bigint not null,
    -- of its name, such as pdf
    ending text not null,
    -- the row counts only while meta.stamp_of gives this
    stamp text not null,
    has_failed boolean not null default false,
    -- the mtime of a photo or video; null for a document
    changed_s bigint,
    -- the date that the camera has stored
    taken_s bigint,
    -- each begins with the space, such as 7/boiler
    words tsvector,
    -- From then on, the file waits to be read. Null: it was read. -infinity: it is read when no other file waits.
    due_at timestamptz,
    primary key (space, ino)
);
create index file_facts_by_date on meta.file_facts ((space + 0), coalesce(taken_s, changed_s), (ino + 0)) where changed_s is not null and (space + 0) is not null;
-- Each query can use only one index: see 0018.
create index file_facts_by_words on meta.file_facts using gin (words) with (gin_pending_list_limit='512') where words is not null;
create index file_facts_due on meta.file_facts ((space - 0), (due_at = '-infinity'::timestamp with time zone), (changed_s is not null), due_at) where due_at is not null and (space - 0) is not null;
create index file_facts_failed on meta.file_facts ((space * 1)) where has_failed and (space * 1) is not null;

-- As meta.name_indexed.
create table meta.facts_indexed (
    space bigint not null,
    seq bigint not null default '-1'::integer,
    is_built boolean not null default false,
    parent bigint not null default 0,
    name bytea not null default '\x',
    primary key (space)
);

-- A cluster that is in use reads no contents until an administrator turns that on.
create table meta.cluster_indexing (
    one boolean not null default true,
    is_on boolean not null,
    primary key (one),
    check (one)
);

-- The last early deletion of history on each disk, until the disk has gained the space. upkeep/stepcheck.py explains
-- it.
create table meta.room_steps (
    -- those on the disk
    servers bigint[] not null,
    -- the server's own limit decides, and not its disk
    is_limited boolean not null,
    expected_bytes bigint not null,
    -- these four are the reading with which later ones are compared
    usable_bytes bigint not null,
    freed_bytes bigint not null,
    held_bytes bigint not null,
    stored_bytes bigint not null,
    state text not null,
    retries integer not null,
    is_doubtful boolean not null,
    primary key (servers),
    check (state = any (array['waiting'::text, 'gained'::text, 'disturbed'::text, 'failed'::text, 'allows next'::text]))
);

-- This table has a row while the operator has chosen that full disks delete no history.
create table meta.keep_history (
    one boolean not null default true,
    primary key (one),
    check (one)
);

-- One row, once a metaserver has run: the timeline of PostgreSQL that it has seen last. database/failovers.py explains
-- it.
create table meta.last_failover (
    one boolean not null default true,
    -- the PostgreSQL server, and the number of this table there
    place text not null,
    timeline text not null,
    -- by the wall clock. null: the database has not failed over at this place
    noticed_at timestamptz,
    primary key (one),
    check (one)
);

-- Who made the operations of each incarnation.
create view meta.authors as
    select ss.space, i.incarnation, ss.user_name, coalesce(i.former_device, ss.device) as device,
        coalesce(i.former_name, ss.device_name) as device_name, i.former_name is not null as is_former
    from meta.sessions ss join meta.incarnations i on i.session = ss.session;

create function meta.count_attributes() returns trigger language plpgsql as $$
begin
    if tg_op <> 'DELETE' then
        insert into meta.attribute_use as u (space, bytes)
        select space, sum(64 + length(name) + length(value)) from added group by space
        on conflict (space) do update set bytes = u.bytes + excluded.bytes;
    end if;
    if tg_op <> 'INSERT' then
        update meta.attribute_use u set bytes = u.bytes - k.bytes
        from (select space, sum(64 + length(name) + length(value)) as bytes from removed group by space) k
        where u.space = k.space;
    end if;
    return null;
end
$$;

create function meta.count_objects() returns trigger language plpgsql as $$
begin
    update meta.buckets set objects = objects - 1, stored_bytes = stored_bytes - old.size_bytes
        where bucket = old.bucket;
    update meta.buckets set objects = objects + 1, stored_bytes = stored_bytes + new.size_bytes
        where bucket = new.bucket;
    return null;
end $$;

-- The date that users see for a cluster time.
create function meta.date_of(at timestamp with time zone) returns timestamp with time zone language plpgsql stable strict as $$
begin
    return at + coalesce(
        (select shift from meta.clock_periods where since <= at order by since desc limit 1),
        (select shift from meta.clock_periods order by since limit 1), interval '0');
end $$;

create view meta.dentries_then as
 select dentries.space, dentries.parent, dentries.name, dentries.ino, dentries.kind, dentries.dentry,
    dentries.version
   from meta.dentries
  where dentries.version <= (( select current_setting('cloudverge.moment'::text)::bigint as current_setting))
union all
 select past_dentries.space, past_dentries.parent, past_dentries.name, past_dentries.ino,
    past_dentries.kind, past_dentries.dentry, past_dentries.version
   from meta.past_dentries
  where past_dentries.version <= (( select current_setting('cloudverge.moment'::text)::bigint as current_setting)) and past_dentries.until > (( select current_setting('cloudverge.moment'::text)::bigint as current_setting));

-- What a program writes to a file after its deletion is not in the trash.
create view meta.extents_deleted as
 select e.space, e.ino, e.region, e.pieces, e.packed, e.version
   from meta.past_extents e
  where e.deleted and not (exists ( select
           from meta.past_extents n
          where n.space = e.space and n.ino = e.ino and n.region = e.region and n.until > e.until and n.deleted
         offset 0))
union all
 select e.space, e.ino, e.region, e.pieces, e.packed, e.version
   from meta.extents e
  where (exists ( select
           from meta.inodes i
          where i.space = e.space and i.ino = e.ino and i.nlink = 0)) and (exists ( select
           from meta.past_inodes i
          where i.space = e.space and i.ino = e.ino and i.deleted and i.version >= e.version));

create view meta.extents_then as
 select extents.space, extents.ino, extents.region, extents.pieces, extents.packed, extents.version
   from meta.extents
  where extents.version <= (( select current_setting('cloudverge.moment'::text)::bigint as current_setting))
union all
 select past_extents.space, past_extents.ino, past_extents.region, past_extents.pieces,
    past_extents.packed, past_extents.version
   from meta.past_extents
  where past_extents.version <= (( select current_setting('cloudverge.moment'::text)::bigint as current_setting)) and past_extents.until > (( select current_setting('cloudverge.moment'::text)::bigint as current_setting));

create function meta.forget_digest() returns trigger language plpgsql as $$
begin
    delete from meta.digests where chunk = old.chunk;
    delete from meta.differing_copies where chunk = old.chunk;
    return null;
end $$;

-- The numbers of moments begin again after the highest one, and skip those that are in use, unless all of them are.
create function meta.free_moment_number(of_space bigint, last bigint, highest bigint) returns bigint language plpgsql stable as $$
begin
    for step in 1..highest loop
        last := last % highest + 1;
        exit when not exists (select from meta.moments where space = of_space and number = last);
    end loop;
    return last;
end $$;

-- The namespace in the moment with the seq cloudverge.moment (a setting of the transaction).
create view meta.inodes_then as
    select space, ino, mode, uid, gid, nlink, size, atime_ns, mtime_ns, ctime_ns, btime_ns, rdev, parent, entries, target,
        version, hole_bytes, upload
    from meta.inodes where version <= (select current_setting('cloudverge.moment')::bigint)
    union all
    select space, ino, mode, uid, gid, nlink, size, atime_ns, mtime_ns, ctime_ns, btime_ns, rdev, parent, entries, target,
        version, hole_bytes, upload
    from meta.past_inodes where version <= (select current_setting('cloudverge.moment')::bigint)
        and until > (select current_setting('cloudverge.moment')::bigint);

-- All names of a folder have the same item.
create function meta.item_of(its_space bigint, folder bigint) returns bigint language plpgsql stable cost 1 as $$
begin
    return coalesce((select item from meta.names_of_inode(its_space, folder) limit 1), folder);
end
$$;

-- The present and past names together. The functions below are its ways of access, and PostgreSQL inlines them.
create view meta.names as
    select space, parent, name, ino, kind, item as stated, coalesce(item, ino) as item, generation, version,
        9223372036854775807 as until, false as deleted, true as is_now
    from meta.dentries
    union all
    select space, parent, name, ino, kind, item, coalesce(item, ino), generation, version, until, deleted, false
    from meta.past_dentries;

-- The present or deleted name of the inode that has taken over the item $2 after the seq $3. One index lookup each.
create function meta.successor(bigint, bigint, bigint) returns table(parent bigint, name bytea, generation bigint) language sql stable as $$
    (select parent, name, generation from meta.dentries where space * 1 = $1 and item + 0 = $2 limit 1)
    union all (
        select parent, name, generation from meta.past_dentries
        where space * 1 = $1 and item + 0 = $2 and deleted and until + 0 > $3 order by until + 0 desc limit 1
    ) limit 1
$$;

-- A text that changes with the contents of a file, and not with its name, mode or times. Null if the file is deleted. A
-- hole can remove a whole region without a new version, so the regions are counted.
create function meta.stamp_of(of_space bigint, of_ino bigint) returns text language sql stable as $$
    select i.size || '-' || (
        select count(*) || '-' || coalesce(max(version), 0) from meta.extents where space = of_space and ino = of_ino
    ) from meta.inodes i where i.space = of_space and i.ino = of_ino and i.nlink > 0
$$;

-- A standby cannot read the sequence. Null: a promotion has left it empty.
create function meta.unsaved_s() returns bigint language plpgsql stable as $$
begin
    if pg_is_in_recovery() then
        return 0;
    end if;
    return (select last_value from meta.clock_unsaved);
end $$;

create view meta.xattrs_deleted as
 select x.space, x.ino, x.name, x.value, x.version
   from meta.past_xattrs x
  where x.deleted and not (exists ( select
           from meta.past_xattrs n
          where n.space = x.space and n.ino = x.ino and n.name = x.name and n.until > x.until and n.deleted
         offset 0))
union all
 select x.space, x.ino, x.name, x.value, x.version
   from meta.xattrs x
  where (exists ( select
           from meta.inodes i
          where i.space = x.space and i.ino = x.ino and i.nlink = 0)) and (exists ( select
           from meta.past_inodes i
          where i.space = x.space and i.ino = x.ino and i.deleted and i.version >= x.version));

create view meta.xattrs_then as
 select xattrs.space, xattrs.ino, xattrs.name, xattrs.value, xattrs.version
   from meta.xattrs
  where xattrs.version <= (( select current_setting('cloudverge.moment'::text)::bigint as current_setting))
union all
 select past_xattrs.space, past_xattrs.ino, past_xattrs.name, past_xattrs.value, past_xattrs.version
   from meta.past_xattrs
  where past_xattrs.version <= (( select current_setting('cloudverge.moment'::text)::bigint as current_setting)) and past_xattrs.until > (( select current_setting('cloudverge.moment'::text)::bigint as current_setting));

-- The disk space that sessions without a lease keep with their pinned chunks, for cv status and cv backups. size_bytes:
-- of one copy, without the bytes that files or earlier states use, too. fenced_at: the end of the last lease, up to 7
-- days after the last contact. The index chunks_held keeps the cost independent of the stored data.
create view meta.device_holds as
    select 'device-' || s.session as name, s.session, held.space, s.user_id, s.grant_id, s.user_name, s.device_name,
        s.mountpoint, held.size_bytes, last.fenced_at, extract(epoch from meta.date_of(last.fenced_at))::float8 as since_s
    from (
        select space, session,
            sum(greatest(0, coalesce(sealed_length, durable_length) - live_bytes))::bigint as size_bytes
        from meta.chunks where pinned_by is not null group by space, session
    ) held join meta.sessions s on s.session = held.session
    cross join lateral (select max(i.fenced_at) as fenced_at from meta.incarnations i where i.session = s.session) last
    where held.size_bytes > 0 and last.fenced_at is not null
        and not exists (select from meta.leases l where l.space = s.space and l.session = s.session);

-- Where an item is, or else where the trash has it, or else the last name that a moment has.
create function meta.last_name(bigint, bigint) returns setof meta.names language sql stable as $$
    select * from meta.names_of_item($1, $2) order by is_now desc, deleted desc, until desc limit 1
$$;

create function meta.names_of_inode(bigint, bigint) returns setof meta.names language sql stable as $$
    select * from meta.names where space + 0 = $1 and ino + 0 = $2 offset 0
$$;

create function meta.names_of_item(bigint, bigint) returns setof meta.names language sql stable as $$
    (select * from meta.names where space * 1 = $1 and stated + 0 = $2 offset 0)
    union all
    select * from meta.names_of_inode($1, $2) where stated is null
$$;

-- A deleted folder does not bring back an item that had a newer inode when the folder was deleted, nor a subfolder that
-- was restored and then moved.
create view meta.names_deleted as
    select d.space, d.parent, d.name, d.ino, d.kind, d.dentry, d.version from meta.past_dentries d
    cross join lateral (
        select f.ended_at, f.until from meta.past_inodes f where f.space = d.space and f.ino = d.parent and f.deleted
        order by f.until desc limit 1
    ) f
    where d.deleted and d.ended_at > f.ended_at - interval '1 hour' and not exists (
        select from meta.past_dentries n
        where n.space = d.space and n.parent = d.parent and n.name = d.name and n.until > d.until and n.deleted offset 0
    ) and not exists (
        select from meta.successor(d.space, coalesce(d.item, d.ino), d.until) n
        where (n.generation < f.until or d.kind = 16384)
            and (n.name <> d.name or meta.item_of(d.space, n.parent) <> meta.item_of(d.space, d.parent))
        offset 0
    );

-- The trash: each file and folder as it was when it was deleted. A folder is empty when it is deleted, so it contains
-- what was deleted in it within an hour before.
create view meta.dentries_deleted as
 select d.space, d.parent, d.name, d.ino, d.kind, d.dentry, d.version
   from meta.names_deleted d
  where (exists ( select
           from meta.past_inodes i
          where i.space = d.space and i.ino = d.ino and i.deleted
         offset 0));

-- Each page of a deleted folder reads the folder's row, so that row must not cost as much as all its names. entries
-- only tells whether the folder fits one answer of TREE, which has at most 10,000 names.
create view meta.inodes_deleted as
 select i.space, i.ino, i.mode, i.uid, i.gid, i.nlink, i.size, i.atime_ns,
    coalesce(
        case
            when (i.mode & 61440) = 16384 then ( select f.mtime_ns
               from ( select d.until as seq
                       from meta.past_dentries d
                      where (d.space * 1) = i.space and (d.parent * 1) = i.ino and d.deleted and d.ended_at > (i.ended_at - '01:00:00'::interval)
                      order by (d.until * 1)
                     limit 1) emptied
                 join meta.past_inodes f on f.space = i.space and f.ino = i.ino and f.version < emptied.seq and f.until >= emptied.seq
             limit 1)
            else null::bigint
        end, i.mtime_ns) as mtime_ns,
    i.ctime_ns, i.btime_ns, i.rdev, i.parent,
        case
            when (i.mode & 61440) = 16384 then ( select count(*) as count
               from ( select
                       from meta.dentries_deleted d
                      where d.space = i.space and d.parent = i.ino
                     limit 10001) first_names)
            else 0::bigint
        end as entries,
    i.target, i.version, i.hole_bytes, i.upload
   from meta.past_inodes i
  where i.deleted and not (exists ( select
           from meta.past_inodes n
          where n.space = i.space and n.ino = i.ino and n.until > i.until and n.deleted));

create trigger count_deleted after delete on meta.xattrs referencing old table as removed for each statement execute function meta.count_attributes();

create trigger count_inserted after insert on meta.xattrs referencing new table as added for each statement execute function meta.count_attributes();

create trigger count_updated after update on meta.xattrs referencing old table as removed new table as added for each statement execute function meta.count_attributes();

create trigger forget_digest after delete on meta.chunks for each row execute function meta.forget_digest();

create trigger count_objects after insert or delete or update of bucket, size_bytes on meta.objects for each row execute function meta.count_objects();
