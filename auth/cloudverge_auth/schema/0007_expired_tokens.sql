-- The last refresh token of each sign-in that has expired. It signs nobody in. A device that returns with it learns
-- whether it was revoked meanwhile, or only has to sign in again.
create table expired_tokens (
    hash bytea primary key,
    device_id bigint not null references devices on delete cascade,
    expired_at timestamptz not null,
    end_reason text  -- as in families; null: nobody has ended the sign-in
);
create index on expired_tokens (device_id);
