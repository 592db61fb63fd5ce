-- An exchange of two files has two departures. The name of the second one is the first of vacated_by_others.
alter table meta.oplog add column second_departure bytea;
create index oplog_second_departures on meta.oplog ((vacated_by_others[1]), (space + 0), seq)
    where second_departure is not null;
