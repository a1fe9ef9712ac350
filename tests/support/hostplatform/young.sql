-- A platform that has no queue yet, and has chosen its own names wherever the specification leaves them open. The role
-- `platform` runs this, and its application logs in as platform_app.
set search_path = mdm;

create type value_kind as enum ('string', 'text', 'integer', 'decimal', 'boolean', 'date', 'enum', 'reference');
create type principal_type as enum ('user', 'service_account', 'role', 'group');
create type audit_action as enum ('insert', 'update', 'job_enqueued', 'job_done', 'job_dlq', 'job_replay',
  'job_discard', 'email_sent');
create type outbox_status as enum ('pending', 'dispatched', 'failed', 'skipped');
create type index_status as enum ('none', 'building', 'active', 'failed');
create type scan_state as enum ('pending', 'clean', 'infected', 'error');
create type import_status as enum ('received', 'running', 'finished', 'failed');
create type email_status as enum ('sent', 'delivered', 'bounced', 'suppressed');

create table aa_tenant (
  id uuid primary key,
  slug text not null unique,
  name text not null,
  metadata jsonb not null default '{}');

create table aa_principal (
  id uuid primary key default gen_random_uuid(),
  principal_type principal_type not null,
  subject text not null unique,
  full_name text not null);

create table aa_audit_log (
  id uuid primary key default gen_random_uuid(),
  occurred_at timestamptz not null default now(),
  tenant_id uuid references aa_tenant,
  action audit_action not null,
  actor_id uuid not null references aa_principal,
  resource text not null,
  resource_id uuid,
  payload jsonb not null default '{}');

create table ddm_entity_type (
  id uuid primary key default gen_random_uuid(),
  tenant_id uuid not null references aa_tenant,
  slug varchar(60) not null,
  title text not null,
  is_external_source_target boolean not null default false,
  deleted_at timestamptz);
create unique index on ddm_entity_type (tenant_id, slug) where deleted_at is null;

create table ddm_entity_type_attribute (
  id uuid primary key default gen_random_uuid(),
  entity_type_id uuid not null references ddm_entity_type,
  slug varchar(60) not null,
  title text not null,
  data_type value_kind not null,
  is_required boolean not null default false,
  searchable boolean not null default false,
  sortable boolean not null default false,
  index_status index_status not null default 'none',
  unique (entity_type_id, slug));

create table ddm_entity (
  id uuid primary key default gen_random_uuid(),
  tenant_id uuid not null references aa_tenant,
  entity_type_id uuid not null references ddm_entity_type,
  number varchar(80) not null,
  title text not null,
  attributes jsonb not null default '{}',
  search_vector tsvector,
  author_id uuid not null references aa_principal,
  updated_at timestamptz not null default now(),
  deleted_at timestamptz);
create unique index on ddm_entity (tenant_id, entity_type_id, number) where deleted_at is null;

create table ddm_entity_history (
  id bigserial primary key,
  entity_id uuid not null references ddm_entity,
  snapshot jsonb not null);

create table ddm_attachment (
  id uuid primary key default gen_random_uuid(),
  entity_id uuid not null references ddm_entity,
  file_name text not null,
  object_key text not null,
  size_bytes bigint,
  virus_scan_status scan_state not null default 'pending');

create table aa_outbox_event (
  id uuid primary key default gen_random_uuid(),
  tenant_id uuid not null references aa_tenant,
  topic text not null,
  entity_id uuid references ddm_entity,
  body jsonb not null default '{}',
  status outbox_status not null default 'pending',
  created_at timestamptz not null default now());

create table aa_consumer (
  id uuid primary key default gen_random_uuid(),
  tenant_id uuid not null references aa_tenant,
  callback_url text not null,
  signing_secret text not null,
  topics text[] not null default '{}',
  active boolean not null default true);

create table aa_upload (
  id uuid primary key default gen_random_uuid(),
  tenant_id uuid not null references aa_tenant,
  entity_type_id uuid not null references ddm_entity_type,
  file_name text not null,
  status import_status not null default 'received',
  uploaded_by uuid not null references aa_principal);

create table aa_import_row (
  tenant_id uuid not null references aa_tenant,
  upload_id uuid not null references aa_upload,
  line int not null,
  number text,
  cells jsonb not null,
  status text not null default 'staged' check (status in ('staged', 'stored', 'invalid')),
  primary key (upload_id, line));
create index on aa_import_row (upload_id) where status = 'invalid';

create table aa_email_log (
  id uuid primary key default gen_random_uuid(),
  tenant_id uuid not null references aa_tenant,
  to_address text not null,
  subject text not null,
  status email_status not null,
  provider_message_id text unique,
  sent_at timestamp not null default now());

create table aa_email_suppression (
  tenant_id uuid not null references aa_tenant,
  mailbox text not null,
  reason text not null,
  primary key (tenant_id, mailbox));

create function record_change() returns trigger language plpgsql as $$
begin
  insert into ddm_entity_history (entity_id, snapshot)
  values (new.id, jsonb_build_object('number', new.number, 'attributes', new.attributes));
  insert into mdm.aa_outbox_event (tenant_id, topic, entity_id)
  select new.tenant_id, t.slug || '.changed', new.id from mdm.ddm_entity_type t where t.id = new.entity_type_id;
  return null;
end
$$;
create trigger record_change after insert or update on ddm_entity for each row execute function record_change();

grant usage on schema mdm to platform_app;
grant select, insert, update on all tables in schema mdm to platform_app;
grant usage on all sequences in schema mdm to platform_app;

insert into aa_tenant (id, slug, name) values (md5('Nord')::uuid, 'nord', 'Nord');
insert into aa_principal values (md5('clerk')::uuid, 'user', 'clerk', 'A clerk');
insert into aa_email_suppression values (md5('Nord')::uuid, 'Blocked@example.org', 'complaint');
insert into ddm_entity_type (id, tenant_id, slug, title) values (md5('city')::uuid, md5('Nord')::uuid, 'city', 'City');
insert into ddm_entity_type_attribute (entity_type_id, slug, title, data_type, is_required, searchable)
values (md5('city')::uuid, 'name', 'Name', 'string', true, true),
  (md5('city')::uuid, 'population', 'Population', 'integer', false, false);
insert into ddm_entity (tenant_id, entity_type_id, number, title, attributes, author_id)
values (md5('Nord')::uuid, md5('city')::uuid, 'ber', 'Berlin', '{"name": "Berlin"}', md5('clerk')::uuid);
