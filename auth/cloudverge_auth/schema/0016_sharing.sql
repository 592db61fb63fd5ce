-- Two more kinds of grants: 'team', a folder for all members of a team space, and 'file', one file for one user to read.

alter table grants
    add column to_team bigint references spaces on delete cascade,
    drop constraint grants_kind_check,
    drop constraint grants_check,
    drop constraint grants_check1,
    drop constraint grants_check2,
    add constraint grants_kind check (kind in ('user', 'team', 'file', 'token', 'link')),
    add constraint grants_user check ((kind in ('user', 'file')) = (to_user is not null)),
    add constraint grants_team check ((kind = 'team') = (to_team is not null)),
    add constraint grants_secret check ((kind in ('token', 'link')) = (secret_hash is not null)),
    add constraint grants_file check (kind <> 'file' or not rw);
create index grants_by_team on grants (to_team) where to_team is not null;
-- The metaserver stops running downloads of shared files as it does for links.
drop index grants_ended, grants_until;
create index grants_ended on grants (ended_at) where kind in ('link', 'file');
create index grants_until on grants (until) where kind in ('link', 'file') and ended_at is null;

create or replace view working_grants as
select g.id, g.kind, g.space_id, g.given_by, g.to_user, g.label, g.secret_hash, g.root, g.path, g.rw, g.until,
    g.password_hash, g.downloads, g.max_downloads, g.created_at, g.is_folder, g.to_team, g.is_inherited
from grants g
join users giver on giver.id = g.given_by and giver.disabled_at is null
join members m on m.space_id = g.space_id and m.user_id = g.given_by and m.role in ('owner', 'editor')
join spaces s on s.id = g.space_id and s.deleted_at is null
where g.ended_at is null and (g.until is null or g.until > clock_timestamp());

-- Who has which working grant now, and since when: the one definition, for tickets, lists and suggestions.
-- A member who inherits a grant to the team keeps it, because a mount may have unsent changes under it.
create view received_grants as
select g.to_user as user_id, g.created_at as since, g.* from working_grants g where g.to_user is not null
union all
select m.user_id, greatest(g.created_at, m.since), g.* from working_grants g
join spaces team on team.id = g.to_team and team.deleted_at is null
join members m on m.space_id = team.id and (m.user_id <> g.given_by or g.is_inherited);

-- With this row, all users are suggested for sharing.
create table open_directory (one boolean primary key default true check (one));

-- As in 0006_share_names.sql, with the grants to the user's teams, and without files.
create or replace function name_shares(who bigint, is_upgrade boolean) returns void language plpgsql as $$
declare
    share record;
    stem text;
    wanted text;
    number integer;
begin
    perform from users where id = who for no key update;
    for share in
        select * from (
            select s.id as space_id, 0::bigint as grant_id, s.name,
                case when s.owner_id = who then '' else ' (' || o.name || ')' end as giver, false as has_ended,
                row_number() over (order by s.owner_id <> who, s.owner_id = who and s.kind <> 'personal',
                    case when s.owner_id <> who then m.since end, s.id) - 1 as place
            from members m join spaces s on s.id = m.space_id join users o on o.id = s.owner_id
            where m.user_id = who and s.deleted_at is null
            union all
            select 0, g.id, coalesce(substring(g.path from '([^/]+)/*$'), s.name), ' (' || b.name || ')',
                w.id is null, row_number() over (order by is_upgrade and w.id is null, g.id)
            from grants g join spaces s on s.id = g.space_id join users b on b.id = g.given_by
            left join working_grants w on w.id = g.id
            where g.id in (
                select id from grants where kind = 'user' and to_user = who
                union all select id from received_grants where kind = 'team' and user_id = who
            )
        ) f
        where place > 0 and not (has_ended and place > 300) and not exists (
            select from share_names n where (n.user_id, n.space_id, n.grant_id) = (who, f.space_id, f.grant_id))
        order by is_upgrade and has_ended, place > 30, grant_id > 0, place
    loop
        stem := left(share.name, 180);
        while not is_upgrade and octet_length(stem || share.giver) > 248 loop  -- with a number, 255 bytes
            stem := left(stem, -1);
        end loop;
        wanted := stem || share.giver;
        number := 1;
        while exists (select from share_names where user_id = who and name = wanted) loop
            number := number + 1;
            wanted := stem || share.giver || ' ' || number;
        end loop;
        insert into share_names (user_id, space_id, grant_id, name) values (who, share.space_id, share.grant_id, wanted);
    end loop;
end
$$;
