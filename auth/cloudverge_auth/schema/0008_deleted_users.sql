-- A deleted user can be restored for some days, and keeps the name until then. The row stays for ever: devices that
-- return learn why they are refused, and no id is reused.

alter table users
    add column deleted_at timestamptz,            -- disabled_at is the same moment, unless the user was disabled before
    add column purge_from timestamptz,            -- of a deleted user: the end of the time to return
    add column purged_at timestamptz,             -- set: ``name`` is one that nobody can have, and all rights are gone
    add column deleted_name text,                 -- the name at the deletion
    add column suffix text not null default '',   -- '~ID' if an earlier account had the name. name || suffix is the
                                                  -- "account": unlike the name, it never means anybody else
    add check (deleted_at is null or disabled_at is not null);    -- all checks of rights look at disabled_at
create index users_by_deleted_name on users (deleted_name) where deleted_name is not null;

-- The deleted user for whom the space counted, and will count again after a restore. No reference: checking it would
-- lock a user after a space.
alter table spaces add column former_owner_id bigint;

-- Invitations of a deleted user pause, as grants do.
create or replace view open_invites as
select id, hash, admin, used_at, used_by, revoked_at from invites i
where used_at is null and revoked_at is null and (until is null or until > now())
    and not exists (select from users u where u.id = i.made_by and u.deleted_at is not null);
