-- Notices, and mail. mail_at and retry_at are cluster times; the others are dates.

create table mail_server (
    one boolean primary key default true check (one),
    settings text not null,                       -- JSON of ``mail.smtp.Settings``, with the password
    trouble text not null default ''              -- why the last message was not sent
);

-- Only confirmed addresses. Several users may have the same one, as in a family.
create table emails (
    user_id bigint primary key references users on delete cascade,
    address text not null,
    wants_notices boolean not null default true,
    device_id bigint not null default 0,          -- that confirmed it; 0: an invitation did
    family_id bigint not null default 0,          -- the sign-in of that device; 0: unknown
    confirmed_at timestamptz not null default now()
);
create index emails_by_address on emails (lower(address));

-- Links that were mailed and not used yet. A restore deletes them all.
create table mail_links (
    user_id bigint not null references users on delete cascade,
    kind text not null check (kind in ('confirmation', 'reset')),
    hash bytea not null unique,                   -- SHA-256 of 32 random bytes
    address text not null,
    until timestamptz not null,
    primary key (user_id, kind)
);

alter table invites add column mailed_to text not null default '';         -- set: nobody else has seen its secret

-- They contain no names: these come from the right, for as long as it works.
create table notices (
    id bigint generated always as identity primary key,
    user_id bigint not null references users on delete cascade,
    kind text not null check (kind in ('share', 'member', 'handover', 'upload', 'mail')),
    by_user bigint,                               -- no reference: checking it would lock a user after a space
    grant_id bigint references grants on delete cascade,    -- the share, or the token of the link for uploads
    space_id bigint,                              -- for the kinds without a grant
    files bigint not null default 1,              -- kind upload
    at timestamptz not null default now(),
    is_read boolean not null default false,
    mail_at timestamptz,                          -- of the next attempt; null: there is none
    attempts integer not null default 0,
    foreign key (space_id, user_id) references members on delete cascade
);
create index notices_by_user on notices (user_id, at);
create index notices_to_mail on notices (mail_at) where mail_at is not null;
-- Uploads add up in one notice until its user is told.
create unique index notices_growing on notices (user_id, grant_id) where kind = 'upload' and not is_read and attempts = 0;

-- The lasting problems of the cluster, for each administrator.
create table alerts (
    user_id bigint not null references users on delete cascade,
    problem text not null,
    retry_at timestamptz,                         -- null: it was sent
    primary key (user_id, problem)
);

-- Who may get mail now.
create view recipients as
select e.user_id, e.address, e.wants_notices, u.name, u.admin, u.password_hash <> '' as has_password
from emails e join users u on u.id = e.user_id and u.disabled_at is null and u.suspended_at is null;

-- Triggers, so that no way to change a password, an account or an address can leave a link behind.
create function auth.end_mail_of_user() returns trigger language plpgsql as $$
begin
    delete from auth.mail_links where user_id = new.id;
    if new.purged_at is not null then
        delete from auth.emails where user_id = new.id;
        delete from auth.notices where new.id in (user_id, by_user);
        update auth.invites set mailed_to = '' where used_by = new.id;
    end if;
    return null;
end $$;
create trigger end_mail after update of password_hash, disabled_at, purged_at on auth.users for each row
    when ((old.password_hash, old.disabled_at, old.purged_at) is distinct from (new.password_hash, new.disabled_at, new.purged_at))
    execute function auth.end_mail_of_user();

create function auth.end_mail_of_address() returns trigger language plpgsql as $$
begin
    delete from auth.mail_links where user_id = old.user_id;
    return null;
end $$;
create trigger end_mail after delete or update of address on auth.emails
    for each row execute function auth.end_mail_of_address();

create trigger notify_change after insert on auth.notices
    for each row when (new.mail_at is not null) execute function auth.notify_change();
create trigger notify_change after insert on auth.mail_server for each row execute function auth.notify_change();
