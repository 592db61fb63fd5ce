-- After a restore, the chunks that were open may have bytes of the lost changes at their end. A row with these columns
-- keeps only those of them that turn out to be longer than the restored database knew.
alter table meta.backups add column open_chunks bigint[], add column open_lengths bigint[];
