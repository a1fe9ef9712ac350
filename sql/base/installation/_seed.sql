-- The seed: the rows that an installation starts with. TRUNCATE and a dump without data lose them, so the first call
-- that needs one inserts them again. Writes aa_job_kind, aa_job_retention, aa_job_origin and aa_principal.

-- Inserts the kind cleanup_jobs, the audit log's retention setting, the origin and the principal "unknown", if missing.
-- Existing rows keep the operators' settings; only the kind's function is updated.
create or replace procedure mdm._seed_engine()
language plpgsql
as $$
begin
  insert into mdm.aa_job_kind as k (
    job_kind, description, base_delay, max_delay, max_attempts, priority, stale_ttl, retention_done, audit_level,
    step_function)
  values
    ('cleanup_jobs', 'Run recovery, retention and cleanup functions', '30 s', '5 min', 3, 10, '10 min', '24 h',
      'exceptions', 'mdm._cleanup_job_step')
  on conflict (job_kind) do update
  set step_function = excluded.step_function
  where k.step_function is distinct from excluded.step_function;

  insert into mdm.aa_job_retention (table_name, purge_function)
  values ('aa_audit_log', '_purge_audit_log')
  on conflict (table_name) do nothing;

  insert into mdm.aa_job_origin (id) select gen_random_uuid() where not exists (select from mdm.aa_job_origin);

  -- A platform's own table is the platform's to fill. Without this row, audit rows have no actor.
  if not exists (select from mdm.aa_principal p where p.name = 'unknown')
    and mdm._is_stand_in('aa_principal')
    and has_table_privilege('mdm.aa_principal', 'insert')
  then
    insert into mdm.aa_principal (name, kind) values ('unknown', 'system') on conflict do nothing;
  end if;
end
$$;

-- Returns whether the database has lost its seed.
-- Test tools often spare the table of kinds, so two tables are checked.
create or replace function mdm._is_seed_missing()
returns boolean
language plpgsql
stable
parallel safe
as $$
begin
  return not exists (select from mdm.aa_job_kind k where k.job_kind = 'cleanup_jobs')
    or not exists (select from mdm.aa_job_retention);
end
$$;

-- Inserts the seed again if it was lost, including that of any installed built-in kinds. Returns whether it has done
-- so.
-- An insert would wait for another transaction that is inserting the same rows. So only the holder of a table lock
-- inserts, and a caller that can do without the rows does not wait for that lock.
create or replace function mdm._restore_seed(p_may_wait boolean)
returns boolean
language plpgsql
as $$
begin
  if not mdm._is_seed_missing() then
    return false;
  elsif p_may_wait then
    lock table mdm.aa_job_retention in share update exclusive mode;
  else
    begin
      lock table mdm.aa_job_retention in share update exclusive mode nowait;
    exception
      when lock_not_available then
        return false;
    end;
  end if;
  perform mdm._call_parts('_seed_');
  return true;
end
$$;

-- Restores a lost seed for an enqueue that has not found its kind. Returns whether the kind exists now.
-- Another transaction may have restored the seed since the caller looked, so the result comes from a new look.
create or replace function mdm._restore_kind(p_job_kind text)
returns boolean
language plpgsql
as $$
begin
  perform mdm._restore_seed(p_may_wait => true);
  return exists (select from mdm.aa_job_kind k where k.job_kind = p_job_kind);
end
$$;
