-- A master data platform that knows nothing of mdm jobs. The role `platform` runs this. Its application logs in as
-- platform_app, and names its tenant in the setting app.tenant_id.
set search_path = mdm;

create type attribute_data_type as enum ('string', 'text', 'integer', 'decimal', 'boolean', 'date', 'datetime', 'enum',
  'multi_enum', 'reference', 'multi_reference', 'money', 'json');
create type entity_status as enum ('draft', 'active', 'inactive', 'archived');
create type outbox_status as enum ('pending', 'dispatched', 'failed', 'skipped');
create type principal_type as enum ('user', 'service_account', 'role', 'group');
create type job_kind as enum ('email_send', 'bulk_import', 'reindex', 'outbox_dispatch', 'cleanup_jobs', 'virus_scan',
  'index_sync', 'gin_backfill', 'export');
create type delete_policy as enum ('restrict', 'detach', 'cascade', 'archive_only');
create type acl_scope as enum ('global', 'tenant', 'entity_type', 'entity', 'relation_type');
create type permission_effect as enum ('allow', 'deny');
create type permission_action as enum ('manage_metadata', 'read_audit');
create type audit_action as enum ('insert', 'update', 'archive', 'restore', 'soft_delete', 'hard_delete',
  'version_create', 'job_enqueued', 'job_done', 'job_dlq', 'job_replay', 'job_discard', 'attachment_uploaded',
  'attachment_scanned', 'attachment_deleted', 'attachment_restored', 'attachment_hard_deleted', 'email_sent',
  'email_sent_dryrun', 'email_delivered', 'email_bounced', 'email_complained', 'email_suppressed');
create type job_status as enum ('pending', 'running', 'done', 'failed', 'dlq');
create type index_status as enum ('none', 'building', 'active', 'failed');
create type virus_scan_status as enum ('pending', 'clean', 'infected', 'failed');
create type email_status as enum ('sent', 'bounced', 'failed', 'suppressed');
create type import_status as enum ('uploading', 'pending', 'running', 'done', 'failed');
create type import_row_status as enum ('pending', 'imported', 'rejected');

create function current_tenant() returns uuid stable
return nullif(current_setting('app.tenant_id', true), '')::uuid;

create table aa_tenant (
  id uuid primary key,
  name text not null,
  country text not null default 'DE',
  metadata jsonb not null default '{}');

create table aa_principal (
  id uuid primary key default gen_random_uuid(),
  name text not null unique,
  kind principal_type not null);

create table aa_principal_tenant (
  principal_id uuid references aa_principal,
  tenant_id uuid references aa_tenant,
  primary key (principal_id, tenant_id));

create table aa_permission (
  id uuid primary key default gen_random_uuid(),
  action permission_action not null,
  scope acl_scope not null,
  effect permission_effect not null);

create table audit_trail (
  id bigint generated always as identity primary key,
  logged_at timestamptz not null default now(),
  action audit_action not null,
  principal_id uuid references aa_principal,
  login name not null default session_user,
  tenant_id uuid references aa_tenant,
  object_type text not null,
  object_id text,
  details jsonb);

create table blocked_recipient (
  tenant_id uuid references aa_tenant,
  email text not null,
  lifted_at timestamptz);

create table aa_job (
  id bigint generated always as identity primary key,
  tenant_id uuid references aa_tenant,
  job_kind job_kind not null,
  status job_status not null default 'pending',
  priority int not null default 100,
  available_at timestamptz not null default now(),
  payload jsonb not null default '{}',
  attempts int not null default 0,
  max_attempts int not null default 10,
  idempotency_key text,
  claimed_by text,
  claimed_at timestamptz,
  last_error text,
  created_at timestamptz not null default clock_timestamp(),
  completed_at timestamptz);

create table aa_email_log (
  id bigint generated always as identity primary key,
  tenant_id uuid references aa_tenant,
  job_id bigint references aa_job,
  recipient text not null,
  subject text,
  template text,
  status email_status not null,
  provider text,
  provider_message_id text,
  sent_at timestamptz);

create table ddm_entity_type (
  id uuid primary key default gen_random_uuid(),
  type_key text not null unique,
  on_delete delete_policy not null default 'restrict',
  is_external_source_target boolean not null default false);

create table ddm_entity_type_attribute (
  id uuid primary key default gen_random_uuid(),
  entity_type_id uuid not null references ddm_entity_type,
  attribute_key text not null,
  data_type attribute_data_type not null,
  required boolean not null default false,
  reference_type_id uuid references ddm_entity_type,
  searchable boolean not null default false,
  sortable boolean not null default false,
  index_status index_status not null default 'none',
  unique (entity_type_id, attribute_key));

create table ddm_entity (
  id uuid primary key default gen_random_uuid(),
  tenant_id uuid not null references aa_tenant,
  entity_type_id uuid not null references ddm_entity_type,
  entity_key text not null,
  status entity_status not null default 'active',
  attributes jsonb not null,
  search_vector tsvector,
  created_by text not null default session_user,
  updated_at timestamptz not null default now(),
  deleted_at timestamptz,
  unique (tenant_id, entity_type_id, entity_key));

create table ddm_entity_version (
  id bigint generated always as identity primary key,
  tenant_id uuid not null,
  entity_id uuid not null references ddm_entity,
  attributes jsonb not null);

create function record_entity_version() returns trigger language plpgsql as $$
begin
  insert into ddm_entity_version (tenant_id, entity_id, attributes) values (new.tenant_id, new.id, new.attributes);
  return null;
end
$$;

create trigger record_version
  after insert or update on ddm_entity
  for each row execute function record_entity_version();

create table ddm_attachment (
  id uuid primary key default gen_random_uuid(),
  tenant_id uuid not null references aa_tenant,
  storage_key text not null,
  size_bytes bigint not null,
  checksum text,
  virus_scan_status virus_scan_status not null default 'pending');

create table aa_import (
  id uuid primary key default gen_random_uuid(),
  tenant_id uuid not null references aa_tenant,
  entity_type_id uuid not null references ddm_entity_type,
  file_name text,
  status import_status not null,
  created_by text not null default session_user,
  completed_at timestamptz);

create table aa_import_row (
  import_id uuid references aa_import,
  row_no int,
  entity_key text,
  attributes jsonb,
  status import_row_status not null default 'pending',
  primary key (import_id, row_no));

create table aa_outbox_event (
  id uuid primary key default gen_random_uuid(),
  tenant_id uuid not null references aa_tenant,
  event_type text not null,
  object_type text not null default 'entity',
  object_id text,
  payload jsonb not null default '{}',
  status outbox_status not null default 'pending',
  created_at timestamptz not null default clock_timestamp());

create table aa_webhook_endpoint (
  id uuid primary key default gen_random_uuid(),
  tenant_id uuid not null references aa_tenant,
  url text not null,
  secret text not null,
  event_types text[] not null default '{}',
  enabled boolean not null default true);

grant usage on schema mdm to platform_app;
grant select, insert, update on all tables in schema mdm to platform_app;
alter default privileges in schema mdm grant select, insert, update, delete on tables to platform_app;

do $$
declare
  v_table regclass;
begin
  for v_table in
    select c.oid
    from pg_class c
    join pg_attribute a on a.attrelid = c.oid and a.attname = 'tenant_id'
    where c.relnamespace = 'mdm'::regnamespace and c.relkind = 'r'
  loop
    execute format('alter table %s enable row level security', v_table);
    execute format('create policy tenant on %s using (tenant_id = current_tenant())', v_table);
  end loop;
end
$$;

alter table aa_tenant enable row level security;
create policy tenant on aa_tenant using (id = current_tenant());
alter table aa_principal enable row level security;
create policy members on aa_principal using (id in (select principal_id from aa_principal_tenant));
alter table aa_import_row enable row level security;
create policy tenant on aa_import_row using (import_id in (select id from aa_import));
create policy not_deleted on ddm_entity as restrictive to platform_app using (deleted_at is null);
