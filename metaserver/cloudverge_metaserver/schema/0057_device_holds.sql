-- The disk space that sessions without a lease keep with their pinned chunks, for cv status and cv backups.
-- size_bytes: of one copy, without the bytes that files or earlier states use, too. fenced_at: the end of the last
-- lease, up to 7 days after the last contact. The index chunks_held keeps the cost independent of the stored data.
create view meta.device_holds as
    select 'device-' || s.session as name, s.session, held.space, s.user_id, s.grant_id, s.user_name, s.device_name,
        s.mountpoint, held.size_bytes, last.fenced_at, extract(epoch from meta.date_of(last.fenced_at))::float8 as since_s
    from (
        select space, session,
            sum(greatest(0, coalesce(sealed_length, durable_length) - live_bytes))::bigint as size_bytes
        from meta.chunks where pinned_by is not null group by space, session
    ) held join meta.sessions s on s.session = held.session
    cross join lateral (select max(i.fenced_at) as fenced_at from meta.incarnations i where i.session = s.session) last
    where held.size_bytes > 0 and last.fenced_at is not null
        and not exists (select from meta.leases l where l.space = s.space and l.session = s.session);
