-- The extractor finds more words and dates than before, so each file waits to be read again, also one that has failed.
-- Its row stays in use until then. An update would write all rows and the index of their words a second time. A new
-- column with a default writes none.
alter table meta.file_facts drop column due_at;
-- From then on, the file waits to be read. Null: it was read. -infinity: it is read when no other file waits.
alter table meta.file_facts add column due_at timestamptz default '-infinity';
alter table meta.file_facts alter column due_at drop default;
create index file_facts_due on meta.file_facts ((space - 0), (due_at = '-infinity'), (changed_s is not null), due_at)
    where due_at is not null and space - 0 is not null;

-- From now on, changed_s is the date in the name of a photo or video, if it has one. So the job reads all names again.
update meta.facts_indexed set is_built = false, parent = 0, name = '';
