-- The first 1,000 priorities of the pending jobs of a kind, with one probe each. Beyond those, a scan is cheaper than more probes.
create or replace function mdm._pending_priorities(p_job_kind text)
returns setof int
language plpgsql
stable
parallel safe
set enable_seqscan = off
set enable_sort = off
set enable_bitmapscan = off
set jit = off
as $$
declare
  v_priority bigint := -2147483649;
begin
  for i in 1 .. 1000 loop
    select j.priority
    into v_priority
    from mdm.aa_job j
    where j.status = 'pending'
      and j.job_kind = p_job_kind
      and j.priority > v_priority
    order by j.priority
    limit 1;
    exit when not found;
    return next v_priority::int;
  end loop;
end
$$;

comment on function mdm._pending_priorities(text) is 'The first 1,000 priorities of the pending jobs of a kind, the smallest first. Private.';
