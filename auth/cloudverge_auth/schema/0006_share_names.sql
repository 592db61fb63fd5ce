-- The folder names under which apps and WebDAV show a user's further spaces and received grants.
--
-- Sync clients upload by path. So a share keeps its name for life, and its row stays after its end: no other share
-- gets that name.

create table share_names (
    user_id bigint not null references users on delete cascade,
    space_id bigint not null,                     -- 0 for a grant
    grant_id bigint not null,                     -- 0 for a space
    name text not null,
    since timestamptz not null default now(),
    primary key (user_id, space_id, grant_id),
    unique (user_id, name)
);

-- Names the shares that have no name yet. The order is that in which older web servers numbered equal names: the first
-- 30 spaces, then the first 30 working grants. ``is_upgrade``: clients may know these names.
-- Ended grants take names, too: an older web server may have shown them, or a restore has lost their rows here.
create function name_shares(who bigint, is_upgrade boolean) returns void language plpgsql as $$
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
            where g.to_user = who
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

create index grants_ever_received on grants (to_user);

select name_shares(id, true) from users;
