-- People: display names.

alter table users add column display_name text not null default '';        -- '': the page shows the user name
