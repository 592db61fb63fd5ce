-- An unused invitation works only while its maker may still make one. Until then it is paused, and can be revoked.

create view unused_invites as
select id, hash, admin, used_at, used_by, revoked_at, made_by from invites
where used_at is null and revoked_at is null and (until is null or until > now());

-- The operator's invitation has no maker. A deleted user is disabled, too.
create or replace view open_invites as
select id, hash, admin, used_at, used_by, revoked_at from unused_invites i
where made_by is null or exists (
    select from users u where u.id = i.made_by and u.admin and u.disabled_at is null and u.suspended_at is null
);
