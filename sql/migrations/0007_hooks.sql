-- Kind settings for SQL hooks, concurrency limits and fair scheduling.
call pg_temp.migrate('0007_hooks', $migration$

-- What a kind plugs in. The names are text, since a column of type regproc would stop pg_upgrade; mdm.set_job_kind looks whether they lead to a
-- function that may be used, and so does every call.
do $$
begin
  if not exists (
    select
    from pg_catalog.pg_attribute a
    where a.attrelid = 'mdm.aa_job_kind'::regclass
      and a.attname = 'cleanup_function')
  then
    call pg_temp.lock_table('mdm.aa_job_kind');
    alter table mdm.aa_job_kind add column step_function text, add column cleanup_function text;
  end if;
end
$$;

comment on column mdm.aa_job_kind.step_function is
  'Function (mdm.aa_job) returns boolean that runs the next step of a job in SQL and returns true after the last. Called by mdm.run_sql_jobs. NULL = the kind needs a runner.';
comment on column mdm.aa_job_kind.cleanup_function is
  'Function (bigint[]) returns int that cleans up after jobs and returns a row count. Called with the IDs of unfinished jobs that are deleted or replayed, and with NULL by maintenance.';

-- How many jobs run at once, over all runners. The last column spares the claim a look at the others.
do $$
begin
  if not exists (select from pg_catalog.pg_attribute a where a.attrelid = 'mdm.aa_job_kind'::regclass and a.attname = 'limited') then
    call pg_temp.lock_table('mdm.aa_job_kind');
    alter table mdm.aa_job_kind
      add column max_running int,
      add column max_running_per_tenant int,
      add column tenant_max_running jsonb not null default '{}',
      add column limits_set_at timestamptz,
      add constraint aa_job_kind_max_running_check check (max_running >= 1 and max_running_per_tenant >= 1);
    call pg_temp.lock_table('mdm.aa_job_kind');
    alter table mdm.aa_job_kind
      add column limited boolean not null generated always as (
        max_running is not null or max_running_per_tenant is not null or tenant_max_running <> '{}') stored;
  end if;
end
$$;

comment on column mdm.aa_job_kind.max_running is 'Concurrency limit across all runners; NULL = no limit.';
comment on column mdm.aa_job_kind.max_running_per_tenant is 'Concurrency limit for each tenant; NULL = no limit.';
comment on column mdm.aa_job_kind.tenant_max_running is 'Limits for individual tenants, {tenant_id: number}; 0 pauses the tenant. Set by mdm.set_tenant_limit.';
comment on column mdm.aa_job_kind.limits_set_at is 'When a limit last changed. Jobs that were already running may exceed it.';
comment on column mdm.aa_job_kind.limited is 'Whether the kind has any concurrency limit.';

do $$
begin
  if not exists (select from pg_catalog.pg_attribute a where a.attrelid = 'mdm.aa_job_kind'::regclass and a.attname = 'fair') then
    call pg_temp.lock_table('mdm.aa_job_kind');
    alter table mdm.aa_job_kind add column fair boolean not null default false;
  end if;
end
$$;

comment on column mdm.aa_job_kind.fair is 'If true, tenants are served in rotation within a priority. If false, the oldest due job runs first.';

$migration$);
