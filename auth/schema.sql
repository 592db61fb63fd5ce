-- The present schema auth, for reading. The servers do not use this file: they run the migrations in
-- cloudverge_auth/schema. After a new migration, run: ./dev run python -m tests.schemas
-- That command writes the statements again, and keeps the comments. So correct a comment here, not in a migration.

create schema auth;
set check_function_bodies = off;

create function auth.cluster_time() returns timestamp with time zone language plpgsql stable as $$
declare
    unsaved_s bigint := auth.unsaved_s();
begin
    return coalesce((
        select least(
            greatest(pg_catalog.now() - shift, valid_from, to_timestamp(unsaved_s)),
            greatest(valid_until, to_timestamp(unsaved_s + 30))
        ) from auth.clock where one
    ), pg_catalog.now());
end $$;

create unlogged sequence auth.clock_unsaved start 1 increment 1;

create table auth.users (
    id bigint not null generated always as identity,
    -- [a-z0-9._-], 1 to 64; also the name of the first space
    name text not null,
    -- argon2id in PHC form, its parameters included
    password_hash text not null,
    created_at timestamptz not null default now(),
    -- set: may not sign in, all tokens are refused
    disabled_at timestamptz,
    -- may use /v1/admin
    admin boolean not null default false,
    -- over all spaces he owns; 0: none
    quota_bytes bigint not null default 0,
    -- the same in inodes; 0: none
    quota_inodes bigint not null default 0,
    -- disabled_at is the same moment, unless the user was disabled before
    deleted_at timestamptz,
    -- of a deleted user: the end of the time to return
    purge_from timestamptz,
    -- set: ``name`` is one that nobody can have, and all rights are gone
    purged_at timestamptz,
    -- the name at the deletion
    deleted_name text,
    -- '~ID' if an earlier account had the name. name || suffix is the "account": unlike the name, it never means
    -- anybody else
    suffix text not null default '',
    -- Set: all devices are refused, and none loses its sign-in. The next sign-in at the provider ends this.
    suspended_at timestamptz,
    -- '': the page shows the user name
    display_name text not null default '',
    -- '': that of the browser
    language text not null default '',
    -- of the last visit, for mail
    browser_language text not null default 'en',
    unique (name),
    primary key (id),
    check (quota_inodes >= 0),
    check (quota_bytes >= 0),
    check (deleted_at is null or disabled_at is not null)
);
create index users_by_deleted_name on auth.users (deleted_name) where deleted_name is not null;

create table auth.devices (
    id bigint not null generated always as identity,
    user_id bigint not null,
    -- as the device calls itself; shown to its owner's other devices
    name text not null,
    created_at timestamptz not null default now(),
    -- last sign-in or refresh
    seen_at timestamptz not null default now(),
    -- set: for ever; signing in again makes another device
    revoked_at timestamptz,
    -- What a stolen device has added is found by these two: see ``additions``. null: the user signed in there
    added_by bigint,
    primary key (id),
    foreign key (user_id) references auth.users(id) on delete cascade,
    foreign key (added_by) references auth.devices(id) on delete set null
);
create index devices_by_parent on auth.devices (added_by) where added_by is not null;
-- A user's living devices have distinct names: signing in again from one finds it.
create unique index devices_alive on auth.devices (user_id, name) where revoked_at is null;

-- One sign-in and the chain of refresh tokens that grew from it.
create table auth.families (
    id bigint not null generated always as identity,
    device_id bigint not null,
    created_at timestamptz not null default now(),
    -- set: its refresh and access tokens are refused
    ended_at timestamptz,
    -- logout, reuse, revoked, superseded
    end_reason text,
    -- When the user last showed a password, a passkey or the provider's word for this sign-in, or for the one that made
    -- it.
    proved_at timestamptz not null default '1970-01-01 00:00:00+00'::timestamp with time zone,
    primary key (id),
    foreign key (device_id) references auth.devices(id) on delete cascade
);
create index families_of_device on auth.families (device_id) where ended_at is null;

create table auth.refresh_tokens (
    -- SHA-256 of the token: 32 random bytes need no slow hash
    hash bytea not null,
    family_id bigint not null,
    created_at timestamptz not null default now(),
    expires_at timestamptz not null,
    -- set at its one use; kept, so that a second use is noticed
    used_at timestamptz,
    -- hash of the token that was traded for this one; null: of a sign-in
    prior bytea,
    spare boolean not null default false,
    primary key (hash),
    foreign key (family_id) references auth.families(id) on delete cascade
);
create index refresh_tokens_by_expiry on auth.refresh_tokens (expires_at);
create index refresh_tokens_by_family on auth.refresh_tokens (family_id);

create table auth.spaces (
    id bigint not null generated always as identity,
    -- counts for the quota's price, and may not leave
    owner_id bigint not null,
    name text not null,
    -- 0: none
    quota_bytes bigint not null default 0,
    -- 0: none
    quota_inodes bigint not null default 0,
    -- raised in the transaction that takes a role or a device away: tickets with a lower one are refused by who has
    -- seen a higher
    membership_epoch bigint not null default 1,
    created_at timestamptz not null default now(),
    -- personal: made with the account, its
    kind text not null default 'personal',
    -- null: never raised
    epoch_raised_at timestamptz,
    -- set: nobody's; its row stays, so that servers learn of it
    deleted_at timestamptz,
    -- the metaserver has removed its content
    purged_at timestamptz,
    -- of a deleted space: its data is removed from then on
    purge_from timestamptz,
    -- The deleted user for whom the space counted, and will count again after a restore. No reference: checking it
    -- would lock a user after a space.
    former_owner_id bigint,
    primary key (id),
    foreign key (owner_id) references auth.users(id),
    check (quota_inodes >= 0),
    check (quota_bytes >= 0),
    check (kind = any (array['personal'::text, 'team'::text]))
);
create index spaces_by_owner on auth.spaces (owner_id, name);
create index spaces_by_raise on auth.spaces (epoch_raised_at);
create index spaces_to_purge on auth.spaces (purge_from) where purge_from is not null and purged_at is null;

create table auth.members (
    space_id bigint not null,
    user_id bigint not null,
    role text not null,
    since timestamptz not null default now(),
    -- false: the space cannot count for this owner
    accepted boolean not null default true,
    -- The group that made this row, and will remove it. Empty: an owner made it, and no group changes it.
    by_group text not null default '',
    primary key (space_id, user_id),
    foreign key (user_id) references auth.users(id) on delete cascade,
    foreign key (space_id) references auth.spaces(id) on delete cascade,
    check (role = any (array['owner'::text, 'editor'::text, 'reader'::text]))
);
create index members_by_user on auth.members (user_id);

-- Rotation: a new key is published at once, signs from signs_from on (when every verifier has fetched it), and after
-- retired_at is published for as long as a token signed by it may live.
create table auth.signing_keys (
    -- hash of the public key, in every token's header
    kid text not null,
    -- raw Ed25519 private key; only auth's role may read this schema
    private bytea not null,
    created_at timestamptz not null default auth.cluster_time(),
    signs_from timestamptz not null default auth.cluster_time(),
    -- set: signs nothing new
    retired_at timestamptz,
    primary key (kid)
);

-- Rate limit of sign-in attempts: the time at which a subject would have no debt left (GCRA).
create table auth.login_rate (
    -- hash of user, address or both: never a password
    subject text not null,
    free_at timestamptz not null,
    primary key (subject)
);
create index login_rate_by_time on auth.login_rate (free_at);

-- Rights to a part of a space, of one sequence of ids. They work while working_grants (below) says so.
create table auth.grants (
    id bigint not null generated always as identity,
    kind text not null,
    space_id bigint not null,
    -- an owner or editor of the space; loses that: all he gave ends
    given_by bigint not null,
    -- kind user: whom
    to_user bigint,
    -- kind token: what the machine is called
    label text not null default '',
    -- kinds token and link: SHA-256 of 32 random bytes
    secret_hash bytea,
    -- inode: the folder (link: the file) it reaches; renames keep it
    root bigint not null,
    -- where that was when it was given; for people to read
    path text not null,
    -- false: to read only
    rw boolean not null default false,
    -- null: no end
    until timestamptz,
    -- kind link: argon2id; null: needs none
    password_hash text,
    -- kind link: how many have begun
    downloads bigint not null default 0,
    -- kind link: after these it opens no more; null: no limit
    max_downloads bigint,
    created_at timestamptz not null default clock_timestamp(),
    -- set (clock_timestamp()): for ever
    ended_at timestamptz,
    -- revoked, membership, space
    end_reason text,
    -- Older links are to files, whatever their inode is: auth never checked that.
    is_folder boolean not null default false,
    -- given_by has it from a deleted user
    is_inherited boolean not null default false,
    to_team bigint,
    item bigint,
    -- The item and generation of a shared file, or of the file of a link: see fileitems.py. Null: it is not bound yet.
    -- root is then the inode that the item had when auth last asked.
    generation bigint not null default 0,
    unique (secret_hash),
    primary key (id),
    foreign key (to_user) references auth.users(id),
    foreign key (to_team) references auth.spaces(id) on delete cascade,
    foreign key (space_id) references auth.spaces(id) on delete cascade,
    foreign key (given_by) references auth.users(id),
    check (root > 0),
    check (max_downloads > 0),
    check (kind = any (array['user'::text, 'team'::text, 'file'::text, 'token'::text, 'link'::text])),
    check (kind = 'link'::text or not is_folder),
    check (kind <> 'link'::text or not rw),
    check (kind <> 'file'::text or not rw),
    check (downloads <= max_downloads),
    check ((kind = any (array['user'::text, 'file'::text])) = (to_user is not null)),
    check ((kind = any (array['token'::text, 'link'::text])) = (secret_hash is not null)),
    check ((kind = 'team'::text) = (to_team is not null))
);
create index grants_by_giver on auth.grants (given_by) where ended_at is null;
create index grants_by_grantee on auth.grants (to_user) where ended_at is null;
create index grants_by_space on auth.grants (space_id) where ended_at is null;
create index grants_by_team on auth.grants (to_team) where to_team is not null;
create index grants_ended on auth.grants (ended_at) where kind = any (array['link'::text, 'file'::text]);
create index grants_ever_received on auth.grants (to_user);
create index grants_until on auth.grants (until) where (kind = any (array['link'::text, 'file'::text])) and ended_at is null;

-- One-time secrets with which strangers become users, or users administrators.
create table auth.invites (
    id bigint not null generated always as identity,
    -- SHA-256 of 32 random bytes
    hash bytea not null,
    -- who uses it becomes an administrator
    admin boolean not null default false,
    -- null: the operator's file
    made_by bigint,
    created_at timestamptz not null default now(),
    -- null: no end
    until timestamptz,
    -- set at its one use
    used_at timestamptz,
    used_by bigint,
    revoked_at timestamptz,
    -- The new user becomes an editor there, if the inviter is still an owner.
    space_id bigint,
    -- set: nobody else has seen its secret
    mailed_to text not null default '',
    unique (hash),
    primary key (id),
    foreign key (used_by) references auth.users(id),
    foreign key (space_id) references auth.spaces(id) on delete set null,
    foreign key (made_by) references auth.users(id)
);

-- What an administrator has decided, over what the server was started with. At most one row.
create table auth.policy (
    one boolean not null default true,
    -- read at every sign-up
    sign_up text not null,
    primary key (one),
    check (sign_up = any (array['open'::text, 'invite'::text, 'closed'::text])),
    check (one)
);

-- One-time codes with which a new storage host gets its certificate and the join token.
create table auth.enrolments (
    -- SHA-256 of the code
    hash bytea not null,
    until timestamptz not null,
    -- set at its one use
    used_at timestamptz,
    -- the host that was named then
    used_for text,
    primary key (hash)
);

-- What was done to rights: one chain per space; space 0 is the accounts'. Written in the transaction of the change.
create table auth.audit (
    -- no reference: 0 is none, and the log outlives its space
    space_id bigint not null,
    -- 1, 2, ... without a gap
    seq bigint not null,
    at timestamptz not null,
    -- who did it; 0: the operator of the server
    user_id bigint not null,
    -- as it was then
    user_name text not null,
    device_id bigint not null,
    device_name text not null,
    -- such as member.add
    action text not null,
    -- what, to whom; for people to read
    detail text not null,
    -- audit_hash of the row before and this one
    hash bytea not null,
    primary key (space_id, seq)
);
create index audit_by_device on auth.audit (device_id);

-- The end of each chain: locked by who appends, so a chain has no forks; a cut-off end is noticed.
create table auth.audit_heads (
    space_id bigint not null,
    seq bigint not null,
    -- of the last row
    at timestamptz not null,
    hash bytea not null,
    primary key (space_id)
);

create table auth.share_names (
    user_id bigint not null,
    -- 0 for a grant
    space_id bigint not null,
    -- 0 for a space
    grant_id bigint not null,
    name text not null,
    since timestamptz not null default now(),
    unique (user_id, name),
    primary key (user_id, space_id, grant_id),
    foreign key (user_id) references auth.users(id) on delete cascade
);

-- The last refresh token of each sign-in that has expired. It signs nobody in. A device that returns with it learns
-- whether it was revoked meanwhile, or only has to sign in again.
create table auth.expired_tokens (
    hash bytea not null,
    device_id bigint not null,
    expired_at timestamptz not null,
    -- as in families; null: nobody has ended the sign-in
    end_reason text,
    primary key (hash),
    foreign key (device_id) references auth.devices(id) on delete cascade
);
create index expired_tokens_device_id_idx on auth.expired_tokens (device_id);

-- Sign-ins that have begun and wait for a browser, a provider or an authenticator.
create table auth.steps (
    -- SHA-256 of the kind and the secret that continues it
    hash bytea not null,
    -- JSON
    facts text not null,
    until timestamptz not null,
    primary key (hash)
);
create index steps_by_time on auth.steps (until);

create table auth.totp (
    user_id bigint not null,
    -- base32; null: not confirmed yet. Checking needs it unhashed
    secret text,
    -- takes the place of ``secret`` with its first right code
    offered text,
    -- of the last code that was accepted: each works once
    last_step bigint not null default 0,
    primary key (user_id),
    foreign key (user_id) references auth.users(id) on delete cascade
);

create table auth.recovery_codes (
    user_id bigint not null,
    -- SHA-256 of 128 random bits; the row goes at its use
    hash bytea not null,
    primary key (user_id, hash),
    foreign key (user_id) references auth.users(id) on delete cascade
);

create table auth.passkeys (
    id bigint not null generated always as identity,
    user_id bigint not null,
    name text not null,
    credential bytea not null,
    -- COSE
    public_key bytea not null,
    sign_count bigint not null,
    created_at timestamptz not null default now(),
    unique (credential),
    primary key (id),
    foreign key (user_id) references auth.users(id) on delete cascade
);
create index passkeys_by_user on auth.passkeys (user_id);

-- With this row, a password alone signs nobody in.
create table auth.factors_required (
    one boolean not null default true,
    primary key (one),
    check (one)
);

create table auth.sso_provider (
    one boolean not null default true,
    -- JSON of ``ssosettings.Settings``, with the client's secret
    settings text not null,
    primary key (one),
    check (one)
);

-- Such a user has no password (password_hash is empty) and no second factor here.
create table auth.sso_accounts (
    user_id bigint not null,
    issuer text not null,
    subject text not null,
    groups text[] not null default '{}'::text[],
    -- the provider's; empty: it gave none
    refresh_token text not null default '',
    confirmed_at timestamptz not null default auth.cluster_time(),
    -- of the next refresh
    due_at timestamptz not null default auth.cluster_time(),
    -- a server is refreshing it: a token may work only once
    busy_until timestamptz not null default auth.cluster_time(),
    -- why the last refresh failed
    trouble text not null default '',
    unique (issuer, subject),
    primary key (user_id),
    foreign key (user_id) references auth.users(id) on delete cascade
);
create index sso_accounts_by_group on auth.sso_accounts using gin (groups);
create index sso_accounts_by_time on auth.sso_accounts (due_at);

create table auth.member_groups (
    space_id bigint not null,
    name text not null,
    role text not null,
    since timestamptz not null default now(),
    primary key (space_id, name),
    foreign key (space_id) references auth.spaces(id) on delete cascade,
    check (role = any (array['editor'::text, 'reader'::text]))
);
create index member_groups_by_name on auth.member_groups (name);

-- The cluster clock: see cloudverge_wire/clusterclock.py. Cluster times are purge_from, and the times in signing_keys,
-- login_rate and sso_accounts. All others are dates, because sign-ins, grants, links and invitations end at their
-- dates. one row; none: no server has run yet, and the date counts
create table auth.clock (
    one boolean not null default true,
    -- the cluster time when this row was written
    valid_from timestamptz not null,
    -- it stops here, until a server writes this row again
    valid_until timestamptz not null,
    -- the date minus the cluster time
    shift interval not null,
    -- of the machine that wrote this row, with the history
    boot text not null,
    -- its monotonic clock then
    uptime_s double precision not null,
    revision bigint not null default 0,
    primary key (one),
    check (one)
);

-- The times between leaps of the date. A restore and a boot of the machine are leaps, too.
create table auth.clock_periods (
    -- cluster time
    since timestamptz not null,
    -- the date minus the cluster time, as it was then
    seen_shift interval not null,
    -- the same, corrected if that date has turned out wrong
    shift interval not null,
    primary key (since)
);

-- With this row, all users are suggested for sharing.
create table auth.open_directory (
    one boolean not null default true,
    primary key (one),
    check (one)
);

create table auth.mail_server (
    one boolean not null default true,
    -- JSON of ``mail.smtp.Settings``, with the password
    settings text not null,
    -- why the last message was not sent
    trouble text not null default '',
    primary key (one),
    check (one)
);

-- Only confirmed addresses. Several users may have the same one, as in a family.
create table auth.emails (
    user_id bigint not null,
    address text not null,
    wants_notices boolean not null default true,
    -- that confirmed it; 0: an invitation did
    device_id bigint not null default 0,
    -- the sign-in of that device; 0: unknown
    family_id bigint not null default 0,
    confirmed_at timestamptz not null default now(),
    primary key (user_id),
    foreign key (user_id) references auth.users(id) on delete cascade
);
create index emails_by_address on auth.emails (lower(address));

-- Links that were mailed and not used yet. A restore deletes them all.
create table auth.mail_links (
    user_id bigint not null,
    kind text not null,
    -- SHA-256 of 32 random bytes
    hash bytea not null,
    address text not null,
    until timestamptz not null,
    primary key (hash),
    foreign key (user_id) references auth.users(id) on delete cascade,
    check (kind = any (array['confirmation'::text, 'reset'::text]))
);
create index mail_links_by_user on auth.mail_links (user_id);
create unique index mail_links_one_confirmation on auth.mail_links (user_id) where kind = 'confirmation'::text;

-- They contain no names: these come from the right, for as long as it works.
create table auth.notices (
    id bigint not null generated always as identity,
    user_id bigint not null,
    kind text not null,
    -- no reference: checking it would lock a user after a space
    by_user bigint,
    -- the share, or the token of the link for uploads
    grant_id bigint,
    -- for the kinds without a grant
    space_id bigint,
    -- kind upload
    files bigint not null default 1,
    at timestamptz not null default now(),
    is_read boolean not null default false,
    -- of the next attempt; null: there is none
    mail_at timestamptz,
    attempts integer not null default 0,
    primary key (id),
    foreign key (user_id) references auth.users(id) on delete cascade,
    foreign key (space_id, user_id) references auth.members(space_id, user_id) on delete cascade,
    foreign key (grant_id) references auth.grants(id) on delete cascade,
    check (kind = any (array['share'::text, 'member'::text, 'handover'::text, 'upload'::text, 'mail'::text]))
);
create index notices_by_user on auth.notices (user_id, at);
create index notices_to_mail on auth.notices (mail_at) where mail_at is not null;
-- Uploads add up in one notice until its user is told.
create unique index notices_growing on auth.notices (user_id, grant_id) where kind = 'upload'::text and not is_read and attempts = 0;

-- The lasting problems of the cluster, for each administrator.
create table auth.alerts (
    user_id bigint not null,
    problem text not null,
    -- null: it was sent
    retry_at timestamptz,
    primary key (user_id, problem),
    foreign key (user_id) references auth.users(id) on delete cascade
);

create function auth.audit_hash(before bytea, space_id bigint, seq bigint, at timestamp with time zone, user_id bigint, user_name text, device_id bigint, device_name text, action text, detail text) returns bytea language sql immutable as $$
    select sha256(before || convert_to(
        jsonb_build_array(
            space_id, seq, (extract(epoch from at) * 1000000)::bigint, user_id, user_name,
            device_id, device_name, action, detail
        )::text, 'UTF8'))
$$;

-- The date that users see for a cluster time.
create function auth.date_of(at timestamp with time zone) returns timestamp with time zone language plpgsql stable strict as $$
begin
    return at + coalesce(
        (select shift from auth.clock_periods where since <= at order by since desc limit 1),
        (select shift from auth.clock_periods order by since limit 1), interval '0');
end $$;

create function auth.end_mail_of_address() returns trigger language plpgsql as $$
begin
    delete from auth.mail_links where user_id = old.user_id;
    return null;
end $$;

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

-- As in 0006_share_names.sql, with the grants to the user's teams, and without files.
create function auth.name_shares(who bigint, is_upgrade boolean) returns void language plpgsql as $$
declare
    share record;
    stem text;
    wanted text;
    number integer;
begin
    perform from users where id = who for no key update;
    for share in
        select * from (
            select s.id as space_id, 0::bigint as grant_id, s.name,
                case when s.owner_id = who then '' else ' (' || o.name || ')' end as giver, false as has_ended,
                row_number() over (order by s.owner_id <> who, s.owner_id = who and s.kind <> 'personal',
                    case when s.owner_id <> who then m.since end, s.id) - 1 as place
            from members m join spaces s on s.id = m.space_id join users o on o.id = s.owner_id
            where m.user_id = who and s.deleted_at is null
            union all
            select 0, g.id, coalesce(substring(g.path from '([^/]+)/*$'), s.name), ' (' || b.name || ')',
                w.id is null, row_number() over (order by is_upgrade and w.id is null, g.id)
            from grants g join spaces s on s.id = g.space_id join users b on b.id = g.given_by
            left join working_grants w on w.id = g.id
            where g.id in (
                select id from grants where kind = 'user' and to_user = who
                union all select id from received_grants where kind = 'team' and user_id = who
            )
        ) f
        where place > 0 and not (has_ended and place > 300) and not exists (
            select from share_names n where (n.user_id, n.space_id, n.grant_id) = (who, f.space_id, f.grant_id))
        order by is_upgrade and has_ended, place > 30, grant_id > 0, place
    loop
        stem := left(share.name, 180);
        while not is_upgrade and octet_length(stem || share.giver) > 248 loop  -- with a number, 255 bytes
            stem := left(stem, -1);
        end loop;
        wanted := stem || share.giver;
        number := 1;
        while exists (select from share_names where user_id = who and name = wanted) loop
            number := number + 1;
            wanted := stem || share.giver || ' ' || number;
        end loop;
        insert into share_names (user_id, space_id, grant_id, name) values (who, share.space_id, share.grant_id, wanted);
    end loop;
end
$$;

-- Tells all auth servers that keys or revocations may have changed: see changes.py.
create function auth.notify_change() returns trigger language plpgsql as $$
begin
    notify cloudverge_auth;
    return null;
end $$;

create view auth.unused_invites as
 select invites.id, invites.hash, invites.admin, invites.used_at, invites.used_by,
    invites.revoked_at, invites.made_by
   from auth.invites
  where invites.used_at is null and invites.revoked_at is null and (invites.until is null or invites.until > now());

-- The grants that give anything now: the one definition, used by every ticket and every opening of a link.
create view auth.working_grants as
 select g.id, g.kind, g.space_id, g.given_by, g.to_user, g.label, g.secret_hash, g.root, g.path,
    g.rw, g.until, g.password_hash, g.downloads, g.max_downloads, g.created_at, g.is_folder,
    g.to_team, g.is_inherited
   from auth.grants g
     join auth.users giver on giver.id = g.given_by and giver.disabled_at is null
     join auth.members m on m.space_id = g.space_id and m.user_id = g.given_by and (m.role = any (array['owner'::text, 'editor'::text]))
     join auth.spaces s on s.id = g.space_id and s.deleted_at is null
  where g.ended_at is null and (g.until is null or g.until > clock_timestamp());

-- Who may get mail now.
create view auth.recipients as
 select e.user_id, e.address, e.wants_notices, u.name, u.admin,
    u.password_hash <> ''::text as has_password
   from auth.emails e
     join auth.users u on u.id = e.user_id and u.disabled_at is null and u.suspended_at is null;

-- A standby cannot read the sequence. Null: a promotion has left it empty.
create function auth.unsaved_s() returns bigint language plpgsql stable as $$
begin
    if pg_is_in_recovery() then
        return 0;
    end if;
    return (select last_value from auth.clock_unsaved);
end $$;

-- The operator's invitation has no maker. A deleted user is disabled, too.
create view auth.open_invites as
 select i.id, i.hash, i.admin, i.used_at, i.used_by, i.revoked_at
   from auth.unused_invites i
  where i.made_by is null or (exists ( select
           from auth.users u
          where u.id = i.made_by and u.admin and u.disabled_at is null and u.suspended_at is null));

-- Who has which working grant now, and since when: the one definition, for tickets, lists and suggestions. A member who
-- inherits a grant to the team keeps it, because a mount may have unsent changes under it.
create view auth.received_grants as
 select g.to_user as user_id, g.created_at as since, g.id, g.kind, g.space_id, g.given_by, g.to_user,
    g.label, g.secret_hash, g.root, g.path, g.rw, g.until, g.password_hash, g.downloads,
    g.max_downloads, g.created_at, g.is_folder, g.to_team, g.is_inherited
   from auth.working_grants g
  where g.to_user is not null
union all
 select m.user_id, greatest(g.created_at, m.since) as since, g.id, g.kind, g.space_id, g.given_by,
    g.to_user, g.label, g.secret_hash, g.root, g.path, g.rw, g.until, g.password_hash, g.downloads,
    g.max_downloads, g.created_at, g.is_folder, g.to_team, g.is_inherited
   from auth.working_grants g
     join auth.spaces team on team.id = g.to_team and team.deleted_at is null
     join auth.members m on m.space_id = team.id and (m.user_id <> g.given_by or g.is_inherited);

create trigger end_mail after update of password_hash, disabled_at, purged_at on auth.users for each row when (old.password_hash is distinct from new.password_hash or old.disabled_at is distinct from new.disabled_at or old.purged_at is distinct from new.purged_at) execute function auth.end_mail_of_user();

-- Tells all auth servers that keys or revocations may have changed: see changes.py.
create trigger notify_change after update of disabled_at on auth.users for each row execute function auth.notify_change();

-- Tells all auth servers that keys or revocations may have changed: see changes.py.
create trigger notify_change after update of membership_epoch, epoch_raised_at, owner_id, purge_from, purged_at on auth.spaces for each row execute function auth.notify_change();

-- Tells all auth servers that keys or revocations may have changed: see changes.py.
create trigger notify_change after insert or delete or update on auth.signing_keys for each row execute function auth.notify_change();

-- Tells all auth servers that keys or revocations may have changed: see changes.py.
create trigger notify_change after update of ended_at, until, given_by on auth.grants for each row execute function auth.notify_change();

-- Tells all auth servers that keys or revocations may have changed: see changes.py.
create trigger notify_change after insert on auth.mail_server for each row execute function auth.notify_change();

create trigger end_mail after delete or update of address on auth.emails for each row execute function auth.end_mail_of_address();

-- Tells all auth servers that keys or revocations may have changed: see changes.py.
create trigger notify_change after insert on auth.notices for each row when (new.mail_at is not null) execute function auth.notify_change();
