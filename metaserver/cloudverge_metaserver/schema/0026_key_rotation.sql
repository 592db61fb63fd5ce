-- Signing keys rotate (access/ownkeys.py). A key is published until retired_at, and the newest one whose signs_from
-- has come signs. Afterwards its row stays with an empty private key: the first row names the database.
alter table meta.signing_keys add column signs_from timestamptz not null default now();
update meta.signing_keys set signs_from = created_at;

-- The keys of auth when the metaserver looked last. It repeats each rotation of auth, also one that it has missed.
create table meta.followed_keys (
    one     boolean primary key default true check (one),  -- there is at most one row
    oldest  text not null,                                 -- key id; changes when auth drops its keys at once
    newest  text not null                                  -- key id; changes with each rotation
);
