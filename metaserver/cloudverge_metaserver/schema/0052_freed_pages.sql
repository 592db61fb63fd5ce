-- The size of the pages that cleaning has found unused, and the part of that which chunkservers have freed.
-- null: an earlier release has cleaned the chunk, and cleaning has not searched it, or freed its pages, since.
alter table meta.chunks add column found_bytes bigint default 0, add column freed_bytes bigint default 0;
update meta.chunks set found_bytes = null, freed_bytes = null where kept_bytes is not null;
