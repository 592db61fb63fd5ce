-- The session that last changed the contents of this file; null if the file has no bytes, or if release 6 or an earlier
-- one made that change. If another session replaces or deletes them, they stay as an ordinary version.
alter table meta.inodes add column written_by bigint;
-- The seq of that change, or of a later rename. If it is higher than spaces.moment_seq, no moment has the contents
-- under their present name yet.
alter table meta.inodes add column written_seq bigint;
-- True if a session has changed contents that another one had stored, or an operation has asked to preserve them;
-- otherwise null. Such a file has ordinary versions, so it is never short-lived.
alter table meta.inodes add column has_versions boolean;

-- True if the device that stored this inode has deleted, replaced or emptied it within a minute; otherwise null. The
-- trash does not list such a name, and keeps it for a day at most (upkeep/history/shortlived.py).
alter table meta.past_dentries add column is_short_lived boolean;
-- Finds the newest short-lived states of a space.
create index past_dentries_short_lived on meta.past_dentries ((space + 0), (until - 0)) where is_short_lived and deleted;
drop index meta.past_dentries_brief;
-- Finds the names that may still become short-lived.
create index past_dentries_brief on meta.past_dentries ((space + 0), (until - 0))
    where is_brief and deleted and is_short_lived is null;

-- A short-lived inode is no successor, or a file whose earlier save is in the trash would vanish from its list.
create or replace function meta.successor(bigint, bigint, bigint)
returns table(parent bigint, name bytea, generation bigint) language sql stable as $$
    (select parent, name, generation from meta.dentries where space * 1 = $1 and item + 0 = $2 limit 1)
    union all (
        select parent, name, generation from meta.past_dentries
        where space * 1 = $1 and item + 0 = $2 and deleted and until + 0 > $3 and is_short_lived is null
        order by until + 0 desc limit 1
    ) limit 1
$$;
