-- States of this database that servers remember. A copy that lacks one of them is older than their contents.
create table meta.marks (
    run     text primary key,                     -- random, for each start of a metaserver
    number  bigint not null                       -- rises after changes of files
);

alter table meta.servers
    add column ahead_of text not null default '', -- a history that lacks chunks which this server has
    add column folder text not null default '';   -- the name of its data folder, if cv up runs it
