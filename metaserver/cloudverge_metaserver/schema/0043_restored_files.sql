-- For the last name of a deleted file: the new file that a restore has put in its place, and the folder that it got.
-- Unlike with restored_as, the list of versions does not follow it: the versions of a file belong to its name.
alter table meta.past_dentries add column restored_file bigint, add column restored_in bigint;
create index past_dentries_restored_files on meta.past_dentries ((restored_file + 0), (space + 0))
    where restored_file + 0 is not null;

-- Whether a file exists, or is in the trash.
create function meta.is_kept(its_space bigint, file bigint) returns boolean language plpgsql stable cost 1 as $$
begin
    return exists (select from meta.inodes where space = its_space and ino = file and nlink > 0)
        or exists (select from meta.past_inodes where space = its_space and ino = file and deleted::int = 1);
end
$$;

-- A file that was restored before its folder was deleted does not come back a second time with that folder.
create or replace view meta.names_deleted as
    select d.space, d.parent, d.name, d.ino, d.kind, d.dentry, d.version from meta.past_dentries d
    cross join lateral (
        select f.ended_at from meta.past_inodes f where f.space = d.space and f.ino = d.parent and f.deleted
        order by f.until desc limit 1
    ) f
    where d.deleted and d.ended_at > f.ended_at - interval '1 hour' and not exists (
        select from meta.past_dentries n
        where n.space = d.space and n.parent = d.parent and n.name = d.name and n.until > d.until and n.deleted offset 0
    ) and (d.restored_as is null or not meta.has_moved(d))
    and (d.restored_in is distinct from d.parent or not meta.is_kept(d.space, d.restored_file));
