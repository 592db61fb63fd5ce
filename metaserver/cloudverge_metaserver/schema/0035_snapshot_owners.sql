-- Editors cannot delete the snapshots of owners. Of earlier ones, only those of the owner for the quota are known.
alter table meta.snapshots add column by_owner boolean not null default false;
update meta.snapshots n set by_owner = true where exists (
    select from meta.spaces s join meta.sessions ss on ss.space = s.space and ss.user_id = s.owner
    where s.space = n.space and ss.user_name = n.made_by
);
