-- Tells all auth servers that keys or revocations may have changed: see changes.py.
create function auth.notify_change() returns trigger language plpgsql as $$
begin
    notify cloudverge_auth;
    return null;
end $$;

create trigger notify_change after insert or update or delete on auth.signing_keys
    for each row execute function auth.notify_change();
create trigger notify_change after update of membership_epoch, epoch_raised_at, owner_id, purge_from, purged_at
    on auth.spaces for each row execute function auth.notify_change();
create trigger notify_change after update of ended_at, until, given_by on auth.grants
    for each row execute function auth.notify_change();
create trigger notify_change after update of disabled_at on auth.users
    for each row execute function auth.notify_change();
