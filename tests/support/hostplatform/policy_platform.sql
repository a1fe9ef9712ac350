-- A multi-tenant master data platform with tenant policies and no queue, for the tests and the benchmarks.
-- A superuser first runs: create role plat_owner login createrole; create role plat_app login;
-- Then plat_owner runs this file in a database that it owns. Each tenant gets 20 entities, unless the session has set
-- platform.entities. The application, plat_app, sets app.tenant_id and app.principal_id in each transaction.
select set_config('platform.entities', coalesce(current_setting('platform.entities', true), '20'), false);

create schema mdm;

create type mdm.attribute_data_type as enum ('string','text','integer','decimal','boolean','date','datetime','enum','multi_enum','reference','multi_reference','money','json');
create type mdm.entity_status as enum ('draft','active','inactive','archived');
create type mdm.outbox_status as enum ('pending','dispatched','failed','skipped');
create type mdm.principal_type as enum ('user','service_account','role','group');
create type mdm.job_kind as enum ('email_send','bulk_import','reindex','outbox_dispatch','cleanup_jobs','virus_scan','index_sync','gin_backfill');
create type mdm.virus_scan_status as enum ('pending','clean','infected','error');
create type mdm.index_status as enum ('none','pending','building','active','failed');
create type mdm.import_status as enum ('uploaded','validating','committing','completed','failed','cancelled');
create type mdm.import_row_status as enum ('pending','valid','invalid','committed');
create type mdm.email_status as enum ('sent','sent_dryrun','delivered','bounced','complained','suppressed');
create type mdm.audit_action as enum ('insert','update','archive','restore','soft_delete','hard_delete','version_create',
  'attachment_uploaded','attachment_scanned','attachment_deleted','attachment_restored','attachment_hard_deleted',
  'email_sent','email_sent_dryrun','email_delivered','email_bounced','email_complained','email_suppressed');

create function mdm.current_tenant() returns uuid language sql stable as $$ select nullif(current_setting('app.tenant_id', true), '')::uuid $$;
create function mdm.current_principal() returns uuid language sql stable as $$ select nullif(current_setting('app.principal_id', true), '')::uuid $$;
create function mdm.touch() returns trigger language plpgsql as $$ begin new.updated_at := now(); return new; end $$;

create table mdm.aa_tenant (
  id uuid primary key default gen_random_uuid(),
  key text not null unique check (key ~ '^[a-z][a-z0-9_]*$'),
  name text not null,
  is_active boolean not null default true,
  metadata jsonb not null default '{}',
  created_at timestamptz not null default now(),
  updated_at timestamptz not null default now());

create table mdm.aa_principal (
  id uuid primary key default gen_random_uuid(),
  tenant_id uuid references mdm.aa_tenant,            -- null: a platform account
  principal_type mdm.principal_type not null,
  subject text not null unique,                       -- the identity provider's
  display_name text not null,
  email text,
  is_active boolean not null default true,
  created_at timestamptz not null default now(),
  updated_at timestamptz not null default now());

create table mdm.aa_audit_log (
  id bigint generated always as identity primary key,
  tenant_id uuid references mdm.aa_tenant,
  actor_principal_id uuid references mdm.aa_principal,
  action mdm.audit_action not null,
  target_type text not null,
  target_id uuid,
  payload jsonb not null default '{}',
  occurred_at timestamptz not null default now());
create index on mdm.aa_audit_log (tenant_id, occurred_at);
create function mdm.audit_is_append_only() returns trigger language plpgsql as $$ begin raise exception 'the audit log is append-only'; end $$;
create trigger append_only before update or delete on mdm.aa_audit_log for each row execute function mdm.audit_is_append_only();

create table mdm.ddm_entity_type (
  id uuid primary key default gen_random_uuid(),
  tenant_id uuid not null references mdm.aa_tenant,
  key text not null,
  name text not null,
  is_external_source_target boolean not null default false,
  created_at timestamptz not null default now(),
  updated_at timestamptz not null default now(),
  deleted_at timestamptz,
  unique (tenant_id, key));

create table mdm.ddm_entity_type_attribute (
  id uuid primary key default gen_random_uuid(),
  tenant_id uuid not null references mdm.aa_tenant,
  entity_type_id uuid not null references mdm.ddm_entity_type,
  key text not null,
  label text not null,
  data_type mdm.attribute_data_type not null,
  required boolean not null default false,
  searchable boolean not null default false,
  sortable boolean not null default false,
  index_status mdm.index_status not null default 'none',
  created_at timestamptz not null default now(),
  updated_at timestamptz not null default now(),
  deleted_at timestamptz);
create unique index on mdm.ddm_entity_type_attribute (entity_type_id, key) where deleted_at is null;

create table mdm.ddm_entity (
  id uuid primary key default gen_random_uuid(),
  tenant_id uuid not null references mdm.aa_tenant,
  entity_type_id uuid not null references mdm.ddm_entity_type,
  code varchar(64) not null,                          -- the business key
  name text not null,
  status mdm.entity_status not null default 'draft',
  attributes jsonb not null default '{}',
  search_vector tsvector,
  version integer not null default 1,
  created_at timestamptz not null default now(),
  created_by uuid references mdm.aa_principal default mdm.current_principal(),
  updated_at timestamptz not null default now(),
  updated_by uuid references mdm.aa_principal,
  deleted_at timestamptz);
create unique index ux_entity_code on mdm.ddm_entity (tenant_id, entity_type_id, code) where deleted_at is null;
create index ix_entity_search on mdm.ddm_entity using gin (search_vector);

create table mdm.ddm_entity_version (
  entity_id uuid not null references mdm.ddm_entity on delete cascade,
  version integer not null,
  tenant_id uuid not null,
  snapshot jsonb not null,
  changed_by uuid,
  changed_at timestamptz not null default now(),
  primary key (entity_id, version));

create table mdm.ddm_attachment (
  id uuid primary key default gen_random_uuid(),
  tenant_id uuid not null references mdm.aa_tenant,
  entity_id uuid not null references mdm.ddm_entity,
  file_name text not null,
  content_type text not null,
  size_bytes integer,
  storage_key text not null,
  sha256 text,
  committed_at timestamptz,                           -- null until the pre-signed upload is committed
  virus_scan_status mdm.virus_scan_status not null default 'pending',
  created_at timestamptz not null default now(),
  updated_at timestamptz not null default now(),
  deleted_at timestamptz);

create table mdm.aa_import (
  id uuid primary key default gen_random_uuid(),
  tenant_id uuid not null references mdm.aa_tenant,
  entity_type_id uuid not null references mdm.ddm_entity_type,
  file_name text not null,
  status mdm.import_status not null default 'uploaded',
  total_rows integer not null default 0,
  committed_rows integer not null default 0,
  failed_rows integer not null default 0,
  created_by uuid references mdm.aa_principal default mdm.current_principal(),
  created_at timestamptz not null default now(),
  updated_at timestamptz not null default now(),
  finished_at timestamptz);

create table mdm.aa_import_row (
  id bigint generated always as identity primary key,
  tenant_id uuid not null references mdm.aa_tenant,
  import_id uuid not null references mdm.aa_import on delete cascade,
  row_number integer not null,
  raw_data jsonb not null,                            -- code, name and the attributes by key
  status mdm.import_row_status not null default 'pending',
  errors jsonb,
  entity_id uuid references mdm.ddm_entity,
  unique (import_id, row_number));

create table mdm.aa_outbox_event (
  id uuid primary key default gen_random_uuid(),
  tenant_id uuid not null references mdm.aa_tenant,
  event_type text not null,
  aggregate_type text not null,
  aggregate_id uuid not null,
  payload jsonb not null,
  status mdm.outbox_status not null default 'pending',
  created_at timestamptz not null default now(),
  dispatched_at timestamptz);
create index on mdm.aa_outbox_event (created_at) where status = 'pending';

create table mdm.aa_webhook_subscription (
  id uuid primary key default gen_random_uuid(),
  tenant_id uuid not null references mdm.aa_tenant,
  name text not null,
  target_url text not null,
  secret text not null,
  event_types text[] not null default '{}',           -- empty: all
  is_active boolean not null default true,
  created_at timestamptz not null default now(),
  updated_at timestamptz not null default now());

create table mdm.aa_email_log (
  id uuid primary key default gen_random_uuid(),
  tenant_id uuid not null references mdm.aa_tenant,
  recipient text not null,
  template_key text,
  subject text not null,
  status mdm.email_status not null,
  provider_message_id text unique,
  created_at timestamptz not null default now(),
  updated_at timestamptz not null default now());

create table mdm.aa_email_suppression (
  id uuid primary key default gen_random_uuid(),
  tenant_id uuid not null references mdm.aa_tenant,
  email text not null,
  reason text not null check (reason in ('bounce','complaint','manual')),
  created_at timestamptz not null default now());
create unique index on mdm.aa_email_suppression (tenant_id, lower(email));

-- Versions, audit and events of entities. A change of the search vector alone is no new version.
create function mdm.entity_before() returns trigger language plpgsql as $$
begin
  if tg_op = 'UPDATE' and (new.code, new.name, new.status, new.attributes, new.deleted_at) is distinct from (old.code, old.name, old.status, old.attributes, old.deleted_at) then
    new.version := old.version + 1; new.updated_at := now(); new.updated_by := mdm.current_principal();
  end if;
  return new;
end $$;
create trigger entity_before before update on mdm.ddm_entity for each row execute function mdm.entity_before();

create function mdm.entity_after() returns trigger language plpgsql as $$
begin
  if tg_op = 'UPDATE' and new.version = old.version then return null; end if;
  insert into mdm.ddm_entity_version (entity_id, version, tenant_id, snapshot, changed_by)
    values (new.id, new.version, new.tenant_id, to_jsonb(new) - 'search_vector', mdm.current_principal());
  insert into mdm.aa_audit_log (tenant_id, actor_principal_id, action, target_type, target_id)
    values (new.tenant_id, mdm.current_principal(), lower(tg_op)::mdm.audit_action, 'entity', new.id);
  insert into mdm.aa_outbox_event (tenant_id, event_type, aggregate_type, aggregate_id, payload)
    values (new.tenant_id, case tg_op when 'INSERT' then 'entity.created' else 'entity.updated' end, 'entity', new.id,
            jsonb_build_object('id', new.id, 'code', new.code, 'version', new.version));
  return null;
end $$;
create trigger entity_after after insert or update on mdm.ddm_entity for each row execute function mdm.entity_after();

do $$
declare t text;
begin
  foreach t in array array['aa_tenant','aa_principal','ddm_entity_type','ddm_entity_type_attribute','ddm_attachment','aa_import','aa_webhook_subscription','aa_email_log'] loop
    execute format('create trigger touch before update on mdm.%I for each row execute function mdm.touch()', t);
  end loop;
  foreach t in array array['aa_principal','aa_audit_log','ddm_entity_type','ddm_entity_type_attribute','ddm_entity','ddm_entity_version','ddm_attachment',
                           'aa_import','aa_import_row','aa_outbox_event','aa_webhook_subscription','aa_email_log','aa_email_suppression'] loop
    execute format('alter table mdm.%I enable row level security', t);
    execute format('create policy tenant_isolation on mdm.%I using (tenant_id = mdm.current_tenant())', t);
  end loop;
end $$;
alter table mdm.aa_tenant enable row level security;
create policy tenant_isolation on mdm.aa_tenant using (id = mdm.current_tenant());

grant usage on schema mdm to plat_app;
grant select, insert, update, delete on all tables in schema mdm to plat_app;
alter default privileges in schema mdm grant select, insert, update, delete on tables to plat_app;

-- Two tenants, without webhook subscriptions.
insert into mdm.aa_tenant (id, key, name, metadata) values
 ('aaaaaaaa-0000-0000-0000-000000000001','north','North','{"plan":"gold"}'),
 ('bbbbbbbb-0000-0000-0000-000000000002','south','South','{"plan":"basic"}');
insert into mdm.aa_principal (id, tenant_id, principal_type, subject, display_name, email) values
 ('aaaaaaaa-1111-0000-0000-000000000001','aaaaaaaa-0000-0000-0000-000000000001','user','idp|north-steward','North steward','steward@north.example'),
 ('bbbbbbbb-1111-0000-0000-000000000002','bbbbbbbb-0000-0000-0000-000000000002','user','idp|south-steward','South steward','steward@south.example');
insert into mdm.ddm_entity_type (id, tenant_id, key, name) values
 ('aaaaaaaa-2222-0000-0000-000000000001','aaaaaaaa-0000-0000-0000-000000000001','supplier','Supplier'),
 ('bbbbbbbb-2222-0000-0000-000000000002','bbbbbbbb-0000-0000-0000-000000000002','supplier','Supplier');
insert into mdm.ddm_entity_type_attribute (tenant_id, entity_type_id, key, label, data_type, required, searchable)
 select t.tenant_id, t.id, a.key, initcap(a.key), a.dt::mdm.attribute_data_type, a.req, a.s from mdm.ddm_entity_type t,
 (values ('city','string',true,true),('employees','integer',false,false),('revenue','decimal',false,false),('founded','date',false,false)) a(key,dt,req,s);
insert into mdm.ddm_entity (tenant_id, entity_type_id, code, name, status, attributes)
 select t.tenant_id, t.id, 'S-'||g, 'Supplier '||g, 'active', jsonb_build_object('city', (array['Köln','Bonn','Ulm'])[1+g%3], 'employees', g)
 from mdm.ddm_entity_type t, generate_series(1, current_setting('platform.entities')::int) g;
update mdm.aa_outbox_event set status='dispatched', dispatched_at=now();
insert into mdm.ddm_attachment (tenant_id, entity_id, file_name, content_type, size_bytes, storage_key, committed_at, virus_scan_status)
 select tenant_id, id, 'contract.pdf', 'application/pdf', 10, tenant_id||'/'||id||'.pdf', now(), 'clean' from mdm.ddm_entity where code like '%0';
insert into mdm.aa_import (tenant_id, entity_type_id, file_name, status, total_rows, committed_rows, finished_at)
 select tenant_id, id, 'first.csv', 'completed', current_setting('platform.entities')::int, current_setting('platform.entities')::int, now() from mdm.ddm_entity_type;
insert into mdm.aa_import_row (tenant_id, import_id, row_number, raw_data, status, entity_id)
 select e.tenant_id, i.id, substr(e.code,3)::int, e.attributes || jsonb_build_object('code', e.code, 'name', e.name), 'committed', e.id
 from mdm.ddm_entity e join mdm.aa_import i using (tenant_id);
insert into mdm.aa_email_log (tenant_id, recipient, template_key, subject, status, provider_message_id)
 select id, 'user'||g||'@'||key||'.example', 'welcome', 'Welcome', 'delivered', key||'-'||g from mdm.aa_tenant, generate_series(1, current_setting('platform.entities')::int/2) g;
insert into mdm.aa_email_suppression (tenant_id, email, reason) select id, 'Gone@'||key||'.example', 'bounce' from mdm.aa_tenant;
