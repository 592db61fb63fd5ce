-- A link for a new password stays valid until the mail server has accepted the next one. So a user can have several.

alter table mail_links drop constraint mail_links_pkey, drop constraint mail_links_hash_key, add primary key (hash);
create index mail_links_by_user on mail_links (user_id);
create unique index mail_links_one_confirmation on mail_links (user_id) where kind = 'confirmation';
