-- What spaces.lost_ids was before each later restore. A device can stay away through several restores, and then send
-- files with these ids.
create table meta.earlier_lost_ids (
    space bigint not null references meta.spaces on delete cascade,
    first bigint not null,
    count bigint not null,
    primary key (space, first)
);
