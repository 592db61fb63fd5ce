-- People: display names, and the handover of a deleted user's grants.

alter table users add column display_name text not null default '';        -- '': the page shows the user name
alter table grants add column is_inherited boolean not null default false; -- given_by has it from a deleted user
