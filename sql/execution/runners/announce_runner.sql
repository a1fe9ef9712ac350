-- Registers a runner, with the kinds and tenants that it serves, and whether it is waiting for work (p_hungry). An
-- enqueue sends a notification only if some runner is waiting. This function also deletes expired registrations, and
-- records the database's name and server: see _copies.sql.
--
-- A "bound" login, which row-level security restricts to some tenants, cannot change the registration of a runner that
-- serves other tenants too.
create or replace function mdm.announce_runner(
  p_runner_id text,
  p_kinds text[],
  p_tenant_ids uuid[] default null,
  p_hungry boolean default true,
  p_free int default null,
  p_stuck int default null)
returns void
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  c_time_to_exit constant interval := interval '1 second';
  v_now timestamptz := clock_timestamp();
  v_bound uuid[] := mdm.bound_tenants();
  v_tenant_ids uuid[] := p_tenant_ids;
  v_since timestamptz;
  v_row tid;
begin
  if p_runner_id is null or p_kinds is null then
    raise exception using errcode = 'MJ005', message = 'p_runner_id or p_kinds is NULL',
      hint = 'Pass the runner ID and its kinds. An empty list unregisters it.';
  end if;

  -- Register only the tenants whose jobs claim_job would give to this login.
  if v_bound is not null then
    v_tenant_ids := array(
      select b.id from unnest(v_bound) b (id) where p_tenant_ids is null or b.id = any (p_tenant_ids));
  end if;

  if cardinality(p_kinds) = 0 then
    -- Unregister the runner. A "hold" keeps a job's lock key and slots occupied while its handler runs on after the
    -- lease has ended. If the runner still has holds, those handlers are stuck, and stop only when its process exits.
    -- Holds end when the registration expires, so in that case it expires a second later.
    update mdm.aa_job_runner r
    set kinds = '{}',
      expires_at = case
        when exists (select from mdm.aa_job_hold h where h.runner_id = p_runner_id) then v_now + c_time_to_exit
        else v_now
      end
    where r.runner_id in (
      select o.runner_id
      from mdm.aa_job_runner o
      where o.runner_id = p_runner_id
        and (v_bound is null or o.tenant_ids <@ v_bound)
      for update skip locked);
    delete from mdm.aa_job_known_runner k
    where k.runner_id in (
      select o.runner_id
      from mdm.aa_job_known_runner o
      where o.runner_id = p_runner_id
        and (v_bound is null or o.tenant_ids <@ v_bound)
      for update skip locked);
  end if;

  -- An expired runner stays while it has running jobs, so that v_job_health can report that it has vanished.
  v_since := mdm._begin_scan('runner', interval '10 minutes');
  if exists (select from mdm.aa_job_runner o where o.expires_at between v_since and v_now) then
    delete from mdm.aa_job_runner r
    where r.runner_id in (
      select o.runner_id
      from mdm.aa_job_runner o
      where o.expires_at between v_since and v_now
        and (o.kinds = '{}' or o.runner_id <> all (array(select mdm._workers_with_jobs())))
      for update skip locked);
  end if;
  perform mdm._end_scan('runner', v_now);

  if cardinality(p_kinds) = 0 then
    return;
  end if;

  if not exists (select from mdm.aa_job_served_name) then
    insert into mdm.aa_job_served_name (database_name, system_id, table_oid)
    values (current_database(), mdm._system_id(), 'mdm.aa_job_served_name'::regclass);
  end if;

  -- Lock the runner's row, or create it. A lookup by the primary key would have to read past all old versions of the
  -- row, so IS TRUE keeps the planner off that index. v_row stays NULL if a bound login names an expired registration
  -- that covers other tenants.
  select r.ctid
  into v_row
  from mdm.aa_job_runner r
  where r.expires_at > v_now
    and hashtext(r.runner_id) = hashtext(p_runner_id)
    and (r.runner_id = p_runner_id) is true
  for no key update;
  if not found then
    insert into mdm.aa_job_runner as r (runner_id, kinds, tenant_ids, expires_at)
    values (p_runner_id, p_kinds, v_tenant_ids, mdm._next_expires_at(null, v_now))
    on conflict (runner_id) do update
    set expires_at = excluded.expires_at
    where v_bound is null
      or r.tenant_ids <@ v_bound
    returning r.ctid into v_row;
    perform mdm._record_server();  -- a short run may end before any maintenance
    -- Runners of some tenants may have left work without a job: see drop_spare_jobs.
    if v_tenant_ids is null then
      perform mdm._call_work_functions(p_kinds, null);
    end if;
  end if;

  update mdm.aa_job_runner r
  set kinds = p_kinds,
    tenant_ids = v_tenant_ids,
    hungry = coalesce(p_hungry, true),
    free = p_free,
    stuck = p_stuck,
    busy_since = case when p_free = 0 then coalesce(r.busy_since, v_now) end,
    seen_at = v_now,
    expires_at = mdm._next_expires_at(r.expires_at, v_now)
  where r.ctid = v_row
    and (v_bound is null or r.tenant_ids <@ v_bound);
  if found then
    perform mdm._remember_runner(p_runner_id, v_tenant_ids);
    perform mdm._wake_schedules(p_kinds, v_tenant_ids);
  end if;
end
$$;

comment on function mdm.announce_runner(text, text[], uuid[], boolean, int, int) is
  'Registers a runner for 90 seconds, with its kinds and tenants (NULL means all that the login may serve). p_hungry '
  'asks for notifications on channel mdm_jobs. p_free and p_stuck are optional worker counts for monitoring. An '
  'empty p_kinds unregisters the runner, after one second if it still has holds. Registration does not extend any '
  'lease. The first one records the database''s name and server, so that a copy refuses claims. '
  'Raises MJ005 if p_runner_id or p_kinds is NULL.';
