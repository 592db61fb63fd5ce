-- policy: the retention of spaces without one of their own; null: the default. start_option: the last --retention that
-- a metaserver was started with. Both begin as the rules that the running metaservers have shared.
alter table meta.cluster_trash add column policy text, add column start_option text;
update meta.cluster_trash set (policy, start_option) = (
    select settings::json ->> 'retention', settings::json ->> 'retention' from meta.shared_settings
);

create table meta.history_sizes (
    space bigint primary key,
    size_bytes bigint not null,
    estimated_bytes bigint not null,
    past_bytes bigint not null
);
