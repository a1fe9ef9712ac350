-- Stand-ins for the platform's tenants, principals and audit log, where they are missing.
call pg_temp.migrate('0003_platform', $migration$

call pg_temp.act_as('mdm_platform');

-- Stand-in for the platform's tenants (D20). metadata.rate_limit.<job_kind> = {"rps": ..., "burst": ...} is read by the runner (S7.2).
do $$
begin
  if to_regclass('mdm.aa_tenant') is not null then
    return;
  end if;

  create table mdm.aa_tenant (
    id uuid primary key,
    name text not null default '',
    metadata jsonb not null default '{}'
  );
end
$$;

call pg_temp.if_stand_in('mdm.aa_tenant', $$
  comment on table mdm.aa_tenant is 'Tenants. A stand-in, created only if the platform has no such table.';
  comment on column mdm.aa_tenant.id is 'Tenant ID.';
  comment on column mdm.aa_tenant.name is 'Display name.';
  comment on column mdm.aa_tenant.metadata is 'Settings; rate_limit.<job_kind> = {"rps": jobs per second, "burst": jobs} limits a kind for this tenant.';
$$);

-- Stand-in for the platform's principals (D20): who acts. role_name maps a database login to its principal (D11).
do $$
begin
  if to_regclass('mdm.aa_principal') is not null then
    return;
  end if;

  create table mdm.aa_principal (
    id uuid primary key default gen_random_uuid(),
    name text not null unique,
    kind text not null default 'user',
    role_name name unique
  );
end
$$;

call pg_temp.if_stand_in('mdm.aa_principal', $$
  comment on table mdm.aa_principal is 'Users and service accounts. A stand-in, created only if the platform has no such table.';
  comment on column mdm.aa_principal.id is 'Principal ID, recorded in audit rows as actor_principal_id.';
  comment on column mdm.aa_principal.name is 'Unique name. Logins without a principal act as the one named "unknown".';
  comment on column mdm.aa_principal.kind is 'user, service or system.';
  comment on column mdm.aa_principal.role_name is 'Database login (session_user) that acts as this principal, NULL = none.';
$$);

-- Stand-in for the platform's binding of principals to tenants (D20). No row = all tenants; row-level security reads it. So no row goes
-- by itself: a login whose only tenant, or whose principal, is deleted would see all the others.
do $$
begin
  if to_regclass('mdm.aa_principal_tenant') is not null then
    return;
  end if;

  create table mdm.aa_principal_tenant (
    principal_id uuid not null references mdm.aa_principal (id),
    tenant_id uuid not null references mdm.aa_tenant (id),
    primary key (principal_id, tenant_id)
  );

  create index ix_aa_principal_tenant_tenant on mdm.aa_principal_tenant (tenant_id);
end
$$;

call pg_temp.if_stand_in('mdm.aa_principal_tenant', $$
  comment on table mdm.aa_principal_tenant is 'Binds principals to tenants; a principal without a row sees all jobs. A stand-in, created only if the platform has no such table.';
  comment on column mdm.aa_principal_tenant.principal_id is 'The bound principal.';
  comment on column mdm.aa_principal_tenant.tenant_id is 'A tenant it may see.';
$$);

-- Stand-in for the platform's audit log (D20). Append-only; no foreign key, so that nothing the audit speaks of is held by it.
do $$
begin
  if to_regclass('mdm.aa_audit_log') is not null then
    return;
  end if;

  create table mdm.aa_audit_log (
    id bigint generated always as identity primary key,
    occurred_at timestamptz not null default clock_timestamp(),
    action mdm.audit_action not null,
    actor_principal_id uuid,
    session_role name not null default session_user,
    tenant_id uuid,
    object_type text not null,
    object_id text,
    payload jsonb not null default '{}'
  ) with (
    autovacuum_vacuum_insert_scale_factor = 0,
    autovacuum_vacuum_insert_threshold = 100000
  );

  -- Finds the rows of a job between its birth and its end without a b-tree entry for each audit row. A search reads what is not
  -- summarized, too. autosummarize forgets ranges while much is written, so that vacuum has to come soon, however large the table is.
  create index ix_aa_audit_log_occurred_at on mdm.aa_audit_log using brin (occurred_at) with (autosummarize = on);
end
$$;

call pg_temp.if_stand_in('mdm.aa_audit_log', $$
  comment on table mdm.aa_audit_log is 'The audit log, written in the transaction of each action. A stand-in, created only if the platform has no such table.';
  comment on column mdm.aa_audit_log.id is 'Sequential ID.';
  comment on column mdm.aa_audit_log.occurred_at is 'Clock time of the action.';
  comment on column mdm.aa_audit_log.action is 'What happened.';
  comment on column mdm.aa_audit_log.actor_principal_id is 'The principal that the caller named, or that of the login.';
  comment on column mdm.aa_audit_log.session_role is 'The database login (session_user).';
  comment on column mdm.aa_audit_log.tenant_id is 'Tenant of the object, or NULL if it has none.';
  comment on column mdm.aa_audit_log.object_type is 'Type of the object, such as job, job_kind or job_schedule.';
  comment on column mdm.aa_audit_log.object_id is 'ID or name of the object.';
  comment on column mdm.aa_audit_log.payload is 'Details such as job_kind, last_error, reason, or a snapshot of a deleted job.';
$$);

-- The tenant policies read these tables.
reset role;
select pg_temp.need('mdm_owner', '{"aa_principal": {"select": []}, "aa_principal_tenant": {"select": []}}');

$migration$);
