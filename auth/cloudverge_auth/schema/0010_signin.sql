-- Second factors, single sign-on, and groups as members.

-- When the user last showed a password, a passkey or the provider's word for this sign-in, or for the one that made it.
alter table families add column proved_at timestamptz not null default 'epoch';

-- Sign-ins that have begun and wait for a browser, a provider or an authenticator.
create table steps (
    hash bytea primary key,                       -- SHA-256 of the kind and the secret that continues it
    facts text not null,                          -- JSON
    until timestamptz not null
);
create index steps_by_time on steps (until);

create table totp (
    user_id bigint primary key references users on delete cascade,
    secret text,                                  -- base32; null: not confirmed yet. Checking needs it unhashed
    offered text,                                 -- takes the place of ``secret`` with its first right code
    last_step bigint not null default 0           -- of the last code that was accepted: each works once
);

create table recovery_codes (
    user_id bigint not null references users on delete cascade,
    hash bytea not null,                          -- SHA-256 of 128 random bits; the row goes at its use
    primary key (user_id, hash)
);

create table passkeys (
    id bigint generated always as identity primary key,
    user_id bigint not null references users on delete cascade,
    name text not null,
    credential bytea not null unique,
    public_key bytea not null,                    -- COSE
    sign_count bigint not null,
    created_at timestamptz not null default now()
);
create index passkeys_by_user on passkeys (user_id);

-- With this row, a password alone signs nobody in.
create table factors_required (one boolean primary key default true check (one));

create table sso_provider (
    one boolean primary key default true check (one),
    settings text not null                        -- JSON of ``ssosettings.Settings``, with the client's secret
);

-- Such a user has no password (password_hash is empty) and no second factor here.
create table sso_accounts (
    user_id bigint primary key references users on delete cascade,
    issuer text not null,
    subject text not null,
    groups text[] not null default '{}',
    refresh_token text not null default '',       -- the provider's; empty: it gave none
    confirmed_at timestamptz not null default now(),
    due_at timestamptz not null default now(),    -- of the next refresh
    busy_until timestamptz not null default now(),    -- a server is refreshing it: a token may work only once
    trouble text not null default '',             -- why the last refresh failed
    unique (issuer, subject)
);
create index sso_accounts_by_time on sso_accounts (due_at);
create index sso_accounts_by_group on sso_accounts using gin (groups);

-- Set: all devices are refused, and none loses its sign-in. The next sign-in at the provider ends this.
alter table users add column suspended_at timestamptz;

create table member_groups (
    space_id bigint not null references spaces on delete cascade,
    name text not null,
    role text not null check (role in ('editor', 'reader')),
    since timestamptz not null default now(),
    primary key (space_id, name)
);
create index member_groups_by_name on member_groups (name);

-- The group that made this row, and will remove it. Empty: an owner made it, and no group changes it.
alter table members add column by_group text not null default '';
