-- The device of an incarnation, if its session has got another device or name since; null: that of the session.
alter table meta.incarnations add column former_device bigint, add column former_name text;
-- These sessions are named after their hosts, and so are their lines in the audit log.
update meta.incarnations i set former_device = ss.device, former_name = ss.device_name
from meta.sessions ss where ss.session = i.session;

-- Who made the operations of each incarnation.
create view meta.authors as
    select ss.space, i.incarnation, ss.user_name, coalesce(i.former_device, ss.device) as device,
        coalesce(i.former_name, ss.device_name) as device_name, i.former_name is not null as is_former
    from meta.sessions ss join meta.incarnations i on i.session = ss.session;
