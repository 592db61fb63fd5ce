-- The bytes that a server must free before its own limit (--capacity-bytes) allows a new chunk. 0: none, or unknown.
alter table meta.servers add column over_limit_bytes bigint not null default 0;
