-- The age of a moment counts from its end: the last commit before the next moment. All states of files that are in no
-- later moment had ended by then. Thinning stores it before it removes the next moment; null: it is not stored yet.
alter table meta.moments add column lasted interval;

-- When files were last copied from the past. For a while after that, the history may be larger: see upkeep/thinning.
alter table meta.spaces add column copied_back_at timestamptz;

-- The numbers of moments begin again after the highest one, and skip those that are in use, unless all of them are.
create function meta.free_moment_number(of_space bigint, last bigint, highest bigint) returns bigint
language plpgsql stable as $$
begin
    for step in 1..highest loop
        last := last % highest + 1;
        exit when not exists (select from meta.moments where space = of_space and number = last);
    end loop;
    return last;
end $$;
