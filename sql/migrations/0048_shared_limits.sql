-- Limits that several kinds share, bursts, and cool-downs.
call pg_temp.migrate('0048_shared_limits', $migration$
create table mdm.aa_job_shared_limit (
  name text primary key
    constraint aa_job_shared_limit_name_check check (name ~ '^[A-Za-z_][A-Za-z0-9_.:-]{0,199}$'),
  max_running int
    constraint aa_job_shared_limit_max_running_check check (max_running >= 1),
  max_rate text
    constraint aa_job_shared_limit_max_rate_check
    check (max_rate ~ '^(?=.*[1-9])[0-9]{1,9}([.][0-9]{1,6})?/[smh]$'),
  burst int
    constraint aa_job_shared_limit_burst_check check (burst between 1 and 1000000),
  max_running_per_tenant int
    constraint aa_job_shared_limit_max_running_per_tenant_check check (max_running_per_tenant >= 1),
  max_rate_per_tenant text
    constraint aa_job_shared_limit_max_rate_per_tenant_check
    check (max_rate_per_tenant ~ '^(?=.*[1-9])[0-9]{1,9}([.][0-9]{1,6})?/[smh]$'),
  burst_per_tenant int
    constraint aa_job_shared_limit_burst_per_tenant_check check (burst_per_tenant between 1 and 1000000),
  tenant_max_running jsonb not null default '{}',
  limits_set_at timestamptz);

comment on table mdm.aa_job_shared_limit is
  'Limits that count the jobs of several kinds together. Those kinds are the members of the limit.';
comment on column mdm.aa_job_shared_limit.name is 'The name, which no kind may have.';
comment on column mdm.aa_job_shared_limit.max_running is 'Concurrency limit across all runners; NULL = no limit.';
comment on column mdm.aa_job_shared_limit.max_rate is 'Rate limit across all runners, such as 14/s; NULL = no limit.';
comment on column mdm.aa_job_shared_limit.burst is
  'How many jobs may start together under max_rate; NULL = one second''s worth, and at least one.';
comment on column mdm.aa_job_shared_limit.max_running_per_tenant is
  'Concurrency limit for each tenant; NULL = no limit.';
comment on column mdm.aa_job_shared_limit.max_rate_per_tenant is 'Rate limit for each tenant; NULL = no limit.';
comment on column mdm.aa_job_shared_limit.burst_per_tenant is 'Like burst, for max_rate_per_tenant.';
comment on column mdm.aa_job_shared_limit.tenant_max_running is
  'Limits for individual tenants, {tenant_id: number}; 0 pauses the tenant. Set by mdm.set_tenant_limit.';
comment on column mdm.aa_job_shared_limit.limits_set_at is
  'When a concurrency limit last changed. Jobs that were already running may exceed it.';

-- No policy: only the engine's functions read it.
create unlogged table mdm.aa_job_member_turn (
  job_kind text not null,
  id bigint generated always as identity,
  waits_since timestamptz not null,
  asked_at timestamptz not null,
  expires_at timestamptz not null,
  priority bigint not null,
  primary key (job_kind, id))
with (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000, vacuum_truncate = false);

comment on table mdm.aa_job_member_turn is
  'The order in which the members of a full shared limit get its next slots. The newest row of a kind counts.';
comment on column mdm.aa_job_member_turn.job_kind is 'The member.';
comment on column mdm.aa_job_member_turn.id is 'Orders the rows of a member.';
comment on column mdm.aa_job_member_turn.waits_since is
  'The member with the earliest time goes first. Before this time, nobody waits for the member.';
comment on column mdm.aa_job_member_turn.asked_at is 'When a claim last asked the limit for its jobs.';
comment on column mdm.aa_job_member_turn.expires_at is 'From this time on, nobody waits for the member.';
comment on column mdm.aa_job_member_turn.priority is 'The priority of the jobs that were refused last.';

-- No policy, for the same reason.
create table mdm.aa_job_cool_down (
  id bigint generated always as identity primary key,
  limit_name text not null,
  per_tenant boolean not null,
  tenant_id uuid,
  started_at timestamptz not null,
  ends_at timestamptz not null,
  reason text not null,
  job_kind text not null,
  job_id bigint not null,
  repeats_since timestamptz,
  constraint aa_job_cool_down_tenant_check check (per_tenant or tenant_id is null))
with (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000, vacuum_truncate = false);

create index ix_aa_job_cool_down_scope on mdm.aa_job_cool_down (
  limit_name, per_tenant, coalesce(tenant_id, '00000000-0000-0000-0000-000000000000'), ends_at);
create index ix_aa_job_cool_down_tenants on mdm.aa_job_cool_down (limit_name, ends_at) where per_tenant;

comment on table mdm.aa_job_cool_down is
  'Periods in which no job of a kind or shared limit starts, because a provider has refused a call. The latest end '
  'counts. A row stays for an hour after its end, so that jobs resume without a burst.';
comment on column mdm.aa_job_cool_down.id is 'Identifies the row.';
comment on column mdm.aa_job_cool_down.limit_name is 'The shared limit, or the kind if it had none.';
comment on column mdm.aa_job_cool_down.per_tenant is 'Whether it covers only the jobs of one tenant.';
comment on column mdm.aa_job_cool_down.tenant_id is 'With per_tenant: that tenant; NULL = the jobs without a tenant.';
comment on column mdm.aa_job_cool_down.started_at is 'When it began.';
comment on column mdm.aa_job_cool_down.ends_at is 'When jobs may start again.';
comment on column mdm.aa_job_cool_down.reason is 'The reason that the worker gave.';
comment on column mdm.aa_job_cool_down.job_kind is 'The kind of the job that started it.';
comment on column mdm.aa_job_cool_down.job_id is 'The job that started it.';
comment on column mdm.aa_job_cool_down.repeats_since is
  'If it began shortly after another had ended: when the first of that series began. Only monitoring reads it.';
comment on index mdm.ix_aa_job_cool_down_scope is 'Finds the latest end for a whole limit, or for one tenant.';
comment on index mdm.ix_aa_job_cool_down_tenants is 'Tells whether any tenant of a limit is cooling down.';

create type mdm._limit as (
  name text,
  lock_name text,
  job_kinds text[],
  max_running int,
  max_rate text,
  burst int,
  max_running_per_tenant int,
  max_rate_per_tenant text,
  burst_per_tenant int,
  tenant_max_running jsonb,
  has_tenant_rates boolean,
  cool_down_names text[]);

comment on type mdm._limit is 'The settings of a shared limit, or those of a kind as a limit with one member. Private.';

call pg_temp.lock_table('mdm.aa_job_kind');
-- The table is small.
alter table mdm.aa_job_kind
  -- squawk-ignore adding-foreign-key-constraint
  add column shared_limit text constraint aa_job_kind_shared_limit_fkey references mdm.aa_job_shared_limit,
  add column burst int constraint aa_job_kind_burst_check check (burst between 1 and 1000000),
  add column burst_per_tenant int
    constraint aa_job_kind_burst_per_tenant_check check (burst_per_tenant between 1 and 1000000),
  add column has_cool_downs boolean not null default false;

-- squawk-ignore require-concurrent-index-creation
create index ix_aa_job_kind_shared_limit on mdm.aa_job_kind (shared_limit) where shared_limit is not null;
-- squawk-ignore require-concurrent-index-deletion
drop index mdm.ix_aa_job_kind_rated;
-- squawk-ignore require-concurrent-index-creation
create index ix_aa_job_kind_rated on mdm.aa_job_kind (job_kind)
  where max_rate is not null or max_rate_per_tenant is not null or shared_limit is not null or has_cool_downs;

comment on column mdm.aa_job_kind.shared_limit is 'The shared limit that also counts this kind''s jobs; NULL = none.';
comment on column mdm.aa_job_kind.burst is
  'How many jobs may start together under max_rate; NULL = one second''s worth, and at least one.';
comment on column mdm.aa_job_kind.burst_per_tenant is 'Like burst, for max_rate_per_tenant.';
comment on column mdm.aa_job_kind.has_cool_downs is
  'Whether aa_job_cool_down may have rows with this kind''s name, so that claims of other kinds need not look.';
comment on index mdm.ix_aa_job_kind_shared_limit is 'Finds the members of a shared limit.';
comment on index mdm.ix_aa_job_kind_rated is 'Finds the kinds that have a rate, a shared limit or cool-downs.';
$migration$);
