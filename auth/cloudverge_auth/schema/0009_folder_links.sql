-- Links to folders, and invitations to a team.

-- Older links are to files, whatever their inode is: auth never checked that.
alter table grants add column is_folder boolean not null default false check (kind = 'link' or not is_folder);

create or replace view working_grants as
select g.id, g.kind, g.space_id, g.given_by, g.to_user, g.label, g.secret_hash, g.root, g.path, g.rw, g.until,
    g.password_hash, g.downloads, g.max_downloads, g.created_at, g.is_folder
from grants g
join users giver on giver.id = g.given_by and giver.disabled_at is null
join members m on m.space_id = g.space_id and m.user_id = g.given_by and m.role in ('owner', 'editor')
join spaces s on s.id = g.space_id and s.deleted_at is null
where g.ended_at is null and (g.until is null or g.until > clock_timestamp());

-- The new user becomes an editor there, if the inviter is still an owner.
alter table invites add column space_id bigint references spaces on delete set null;
