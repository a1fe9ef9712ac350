-- Whose turn comes next in a lane whose kind is fair: the tenants in the order of their ids, behind the last the first. One probe leads from each to
-- the next, however many jobs it has; few are looked at, and only until enough of them have a due job.
create or replace function mdm._next_tenants(
  p_lane mdm._lane,
  p_last uuid,
  p_wanted int,
  p_now timestamptz,
  out o_due uuid[],
  out o_last uuid,
  out o_anew boolean,
  out o_more boolean)
returns record
language plpgsql
as $$
declare
  c_tenants constant int := 50;
begin
  with recursive turn as (
    select p_last as turn_of, null::timestamptz as available_at, null::uuid as first, 0 as looked, 0 as due, false as anew
    union all
    select n.turn_of, n.available_at, coalesce(t.first, n.turn_of), t.looked + 1, t.due + (n.available_at <= p_now)::int,
      t.anew or n.turn_of <= t.turn_of
    from turn t
    cross join lateral (
      (select j.turn_of, j.available_at
      from mdm.aa_job j
      where j.status = 'pending'
        and j.job_kind = p_lane.job_kind
        and j.priority = p_lane.priority
        and j.turn_of > t.turn_of
      order by j.turn_of, j.available_at, j.id
      limit 1)
      union all
      (select j.turn_of, j.available_at
      from mdm.aa_job j
      where j.status = 'pending'
        and j.job_kind = p_lane.job_kind
        and j.priority = p_lane.priority
        and j.turn_of is not null
      order by j.turn_of, j.available_at, j.id
      limit 1)
      limit 1) n
    where t.looked < c_tenants
      and t.due < p_wanted
      and n.turn_of is distinct from t.first)
  select array_agg(t.turn_of) filter (where t.available_at <= p_now), (array_agg(t.turn_of))[count(*)], bool_or(t.anew), count(*) = c_tenants
  into o_due, o_last, o_anew, o_more
  from turn t
  where t.looked > 0;
end
$$;

comment on function mdm._next_tenants(mdm._lane, uuid, int, timestamptz) is
  'The tenants behind p_last that have a due job in a lane, at most p_wanted; the last that was looked at, NULL = none has jobs; whether a new round begins, NULL as well; and whether there may be more. Private.';
