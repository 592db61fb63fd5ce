-- The size of the pages that cleaning has found unused, and the part of that which chunkservers have freed.
alter table meta.chunks add column found_bytes bigint not null default 0,
    add column freed_bytes bigint not null default 0;
-- Earlier releases did not record these sizes. The next cleaning of a chunk replaces this estimate.
update meta.chunks c set (found_bytes, freed_bytes) = (
    select size, case when exists (select from meta.unused_pages u where u.chunk = c.chunk) then 0 else size end
    from greatest(0, c.sealed_length - case when c.live_bytes > 0 then c.live_bytes else c.kept_bytes end) size
) where c.kept_bytes is not null and c.state in (2, 3);
