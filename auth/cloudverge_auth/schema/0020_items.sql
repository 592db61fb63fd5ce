-- The item and generation of a shared file, or of the file of a link: see fileitems.py. Null: it is not bound yet.
-- root is then the inode that the item had when auth last asked.
alter table grants add column item bigint, add column generation bigint not null default 0;

-- The metaserver's migration gives each file the number of its inode as its item.
update grants set item = root where kind in ('link', 'file') and not is_folder;
