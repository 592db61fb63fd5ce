-- With a row here, the log of changes is kept for ever, unless --audit-days says otherwise: a cluster that is in use
-- already was promised that.

create table meta.whole_log as select true as one where exists (select from meta.spaces);
