-- No history is deleted for full disks or quotas any more, so its records and its measurements of the disks go.
drop table meta.early_losses, meta.history_at_risk, meta.room_steps, meta.keep_history;
alter table meta.servers drop column over_limit_bytes, drop column available_bytes, drop column freed_bytes,
    drop column freed_since_start;
