-- Stand-ins for the master data platform's tables, where they are missing.
call pg_temp.migrate('kinds_0001_platform', $migration$

reset role;

-- What the kinds add to the platform's audit actions (S11.1). It cannot be used before the transaction that adds it has committed.
alter type mdm.audit_action add value if not exists 'email_sent';

call pg_temp.act_as('mdm_platform');

-- Stand-in for the platform's type (D20): where an index of the platform stands.
do $$
begin
  create type mdm.index_status as enum ('none', 'building', 'active', 'failed');
exception
  when duplicate_object then null;
end
$$;

call pg_temp.if_stand_in('mdm.index_status', $$
  comment on type mdm.index_status is 'State of the index of an attribute or type: none, building, active or failed.';
$$);

-- Stand-in for the platform's type (D20): what the scan of an attachment said.
do $$
begin
  create type mdm.virus_scan_status as enum ('pending', 'clean', 'infected', 'failed');
exception
  when duplicate_object then null;
end
$$;

call pg_temp.if_stand_in('mdm.virus_scan_status', $$
  comment on type mdm.virus_scan_status is 'Result of the scan of an attachment: pending, clean, infected; failed = could not be scanned and is never served as clean.';
$$);

-- Stand-in for the platform's type (D20): how far one email came.
do $$
begin
  create type mdm.email_status as enum ('sending', 'sent', 'failed', 'suppressed');
exception
  when duplicate_object then null;
end
$$;

call pg_temp.if_stand_in('mdm.email_status', $$
  comment on type mdm.email_status is 'State of an email: sending (set before the provider is called), sent, failed or suppressed.';
$$);

-- Stand-in for the platform's type (D20): how far an upload came.
do $$
begin
  create type mdm.import_status as enum ('uploading', 'pending', 'running', 'done', 'failed');
exception
  when duplicate_object then null;
end
$$;

call pg_temp.if_stand_in('mdm.import_status', $$
  comment on type mdm.import_status is 'State of an import: uploading, pending (waiting for its job), running, done (even with rejected rows) or failed.';
$$);

-- Stand-in for the platform's type (D20): what became of one row of an upload.
do $$
begin
  create type mdm.import_row_status as enum ('pending', 'imported', 'rejected');
exception
  when duplicate_object then null;
end
$$;

call pg_temp.if_stand_in('mdm.import_row_status', $$
  comment on type mdm.import_row_status is 'State of one row of an upload: pending, imported, rejected (error says why).';
$$);

-- Stand-in for the platform's type (D20): how far an event came on its way to one endpoint.
do $$
begin
  create type mdm.webhook_delivery_status as enum ('pending', 'delivered', 'failed', 'dlq');
exception
  when duplicate_object then null;
end
$$;

call pg_temp.if_stand_in('mdm.webhook_delivery_status', $$
  comment on type mdm.webhook_delivery_status is 'State of a delivery: pending, delivered, failed (will be retried) or dlq (dead).';
$$);

-- Stand-in for the platform's registry of entity types (D20), for instance airport. Types belong to the platform, not to a tenant.
do $$
begin
  if to_regclass('mdm.ddm_entity_type') is not null then
    return;
  end if;

  create table mdm.ddm_entity_type (
    id uuid primary key default gen_random_uuid(),
    type_key text not null unique,
    name text not null default '',
    is_external_source_target boolean not null default false,
    gin_index_status mdm.index_status not null default 'none',
    created_at timestamptz not null default clock_timestamp(),
    constraint ddm_entity_type_key_check check (type_key <> '')
  );
end
$$;

call pg_temp.if_stand_in('mdm.ddm_entity_type', $$
  comment on table mdm.ddm_entity_type is 'Registry of entity types (a stand-in if the platform has none).';
  comment on column mdm.ddm_entity_type.id is 'The type.';
  comment on column mdm.ddm_entity_type.type_key is 'Its name in payloads, index names and code, for instance airport.';
  comment on column mdm.ddm_entity_type.name is 'Display name.';
  comment on column mdm.ddm_entity_type.is_external_source_target is
    'Whether external sources match against its attributes, which needs a GIN index.';
  comment on column mdm.ddm_entity_type.gin_index_status is 'Status of the GIN index.';
  comment on column mdm.ddm_entity_type.created_at is 'When the type was registered.';
$$);

-- Stand-in for the platform's registry of attributes (D20): which keys of ddm_entity.attributes a type has, and what a steward wants of them.
do $$
begin
  if to_regclass('mdm.ddm_entity_type_attribute') is not null then
    return;
  end if;

  create table mdm.ddm_entity_type_attribute (
    id uuid primary key default gen_random_uuid(),
    entity_type_id uuid not null references mdm.ddm_entity_type (id) on delete cascade,
    attribute_key text not null,
    name text not null default '',
    data_type text not null default 'text',
    required boolean not null default false,
    reference_type_id uuid references mdm.ddm_entity_type (id),
    searchable boolean not null default false,
    sortable boolean not null default false,
    index_status mdm.index_status not null default 'none',
    index_error text,
    -- its first column is the index of the foreign key too
    constraint uq_ddm_entity_type_attribute_key unique (entity_type_id, attribute_key),
    constraint ddm_entity_type_attribute_key_check check (attribute_key <> ''),
    constraint ddm_entity_type_attribute_data_type_check check (
      data_type in ('text', 'number', 'boolean', 'date', 'timestamp'))
  );

  -- the foreign key
  create index ix_ddm_entity_type_attribute_reference on mdm.ddm_entity_type_attribute (reference_type_id)
    where reference_type_id is not null;
end
$$;

call pg_temp.if_stand_in('mdm.ddm_entity_type_attribute', $$
  comment on table mdm.ddm_entity_type_attribute is 'Attributes of the entity types (a stand-in if the platform has none).';
  comment on column mdm.ddm_entity_type_attribute.id is 'The attribute.';
  comment on column mdm.ddm_entity_type_attribute.entity_type_id is 'The entity type.';
  comment on column mdm.ddm_entity_type_attribute.attribute_key is 'Top-level key in ddm_entity.attributes. Its value can be any JSON.';
  comment on column mdm.ddm_entity_type_attribute.name is 'Display name.';
  comment on column mdm.ddm_entity_type_attribute.data_type is
    'text, number, boolean, date or timestamp. Imports convert values to this type.';
  comment on column mdm.ddm_entity_type_attribute.required is 'Whether imports reject rows without it.';
  comment on column mdm.ddm_entity_type_attribute.reference_type_id is
    'The value is the entity_key of an entity of this type and the same tenant; an import rejects others. NULL = no reference.';
  comment on column mdm.ddm_entity_type_attribute.searchable is
    'Whether its words are in ddm_entity.search_vector. Request a reindex after changing this.';
  comment on column mdm.ddm_entity_type_attribute.sortable is 'Whether it gets an expression index for sorting.';
  comment on column mdm.ddm_entity_type_attribute.index_status is 'Status of its index.';
  comment on column mdm.ddm_entity_type_attribute.index_error is 'Why the last build failed, or NULL.';
$$);

-- Stand-in for the platform's master data (D20). The id is a uuid: records are made in several systems and keep their id when they
-- move between them; with the index on (tenant, type, id) it chunks as well as a number does.
-- An existing table keeps its comments: changing them would wait for index builds.
do $$
begin
  if to_regclass('mdm.ddm_entity') is not null then
    return;
  end if;

  create table mdm.ddm_entity (
    id uuid primary key default gen_random_uuid(),
    tenant_id uuid not null references mdm.aa_tenant (id),
    entity_type_id uuid not null references mdm.ddm_entity_type (id),
    entity_key text not null,
    attributes jsonb not null default '{}',
    search_vector tsvector,
    created_at timestamptz not null default clock_timestamp(),
    updated_at timestamptz not null default clock_timestamp(),
    constraint uq_ddm_entity_key unique (tenant_id, entity_type_id, entity_key),
    constraint ddm_entity_attributes_check check (jsonb_typeof(attributes) = 'object'),
    constraint ddm_entity_key_check check (entity_key <> '')
  );

  -- the order in which mdm.reindex_chunk walks; serves the foreign key to the tenant too
  create index ix_ddm_entity_tenant_type on mdm.ddm_entity (tenant_id, entity_type_id, id);
  -- the foreign key to the type
  create index ix_ddm_entity_entity_type on mdm.ddm_entity (entity_type_id);
  -- full text search. The list of what is not sorted in yet is emptied by whoever fills it, in his transaction: in bites of 64 kB no
  -- chunk of a reindex took longer than 0.24 s, with the usual 4 MB up to 3.3 s, for the same processor time; fastupdate = off needs a
  -- third more (100,000 rows)
  create index ix_ddm_entity_search_vector on mdm.ddm_entity using gin (search_vector) with (gin_pending_list_limit = 64);

  comment on table mdm.ddm_entity is 'Master data: one row an entity (a stand-in where the platform brings none, D20).';
  comment on column mdm.ddm_entity.id is 'The entity.';
  comment on column mdm.ddm_entity.tenant_id is 'The tenant that it belongs to.';
  comment on column mdm.ddm_entity.entity_type_id is 'Its type.';
  comment on column mdm.ddm_entity.entity_key is 'Its key in the source system, unique in tenant and type: loads and imports find their row by it.';
  comment on column mdm.ddm_entity.attributes is 'Its data, a JSON object; the keys are registered in ddm_entity_type_attribute.';
  comment on column mdm.ddm_entity.search_vector is
    'Words of the searchable attributes: kept by a trigger, rebuilt by reindex (S2.3). NULL = not built.';
  comment on column mdm.ddm_entity.created_at is 'When the row was made.';
  comment on column mdm.ddm_entity.updated_at is 'When its data last changed; a reindex leaves it alone.';
end
$$;

-- Stand-in for the platform's attachments (D20): files that a client uploads through a pre-signed URL and virus_scan looks at (S2.6).
do $$
begin
  if to_regclass('mdm.ddm_attachment') is not null then
    return;
  end if;

  create table mdm.ddm_attachment (
    id uuid primary key default gen_random_uuid(),
    tenant_id uuid not null references mdm.aa_tenant (id),
    entity_id uuid references mdm.ddm_entity (id) on delete cascade,
    file_name text not null default '',
    content_type text not null default 'application/octet-stream',
    size_bytes bigint not null default 0,
    storage_key text not null,
    virus_scan_status mdm.virus_scan_status not null default 'pending',
    virus_scan_result text,
    scanned_at timestamptz,
    created_at timestamptz not null default clock_timestamp(),
    constraint ddm_attachment_size_check check (size_bytes >= 0)
  );

  -- the foreign keys
  create index ix_ddm_attachment_tenant on mdm.ddm_attachment (tenant_id);
  create index ix_ddm_attachment_entity on mdm.ddm_attachment (entity_id) where entity_id is not null;
end
$$;

call pg_temp.if_stand_in('mdm.ddm_attachment', $$
  comment on table mdm.ddm_attachment is 'Attachments of entities (a stand-in if the platform has none).';
  comment on column mdm.ddm_attachment.id is 'The attachment.';
  comment on column mdm.ddm_attachment.tenant_id is 'The tenant that it belongs to.';
  comment on column mdm.ddm_attachment.entity_id is 'The entity that it is attached to, or NULL.';
  comment on column mdm.ddm_attachment.file_name is 'Name that the client gave.';
  comment on column mdm.ddm_attachment.content_type is 'Media type that the client gave.';
  comment on column mdm.ddm_attachment.size_bytes is 'Size of the content in bytes.';
  comment on column mdm.ddm_attachment.storage_key is 'The object key or path of the content.';
  comment on column mdm.ddm_attachment.virus_scan_status is 'Scan status. Serve the attachment only if it is clean.';
  comment on column mdm.ddm_attachment.virus_scan_result is 'The name of the malware, or why the scan failed.';
  comment on column mdm.ddm_attachment.scanned_at is 'When it was scanned.';
  comment on column mdm.ddm_attachment.created_at is 'When the upload was committed.';
$$);

-- Stand-in for the platform's email log (D20): one row an email that a job sends; the mark "sending" is committed before the
-- provider is called, so that a second run knows that the first may have sent it (S10.2).
do $$
begin
  if to_regclass('mdm.aa_email_log') is not null then
    return;
  end if;

  create table mdm.aa_email_log (
    id bigint generated always as identity primary key,
    tenant_id uuid references mdm.aa_tenant (id),
    job_id bigint,
    recipient text not null,
    subject text not null default '',
    status mdm.email_status not null,
    provider text,
    provider_message_id text,
    error text,
    refused boolean not null default false,
    unknown_sends int not null default 0,
    created_at timestamptz not null default clock_timestamp(),
    sent_at timestamptz,
    constraint aa_email_log_sent_check check ((status = 'sent') = (sent_at is not null))
  );

  -- deduplication (S10.2)
  create unique index uq_aa_email_log_provider_message_id on mdm.aa_email_log (provider, provider_message_id)
    nulls not distinct where provider_message_id is not null;
  -- what a job has sent to whom already
  create unique index uq_aa_email_log_job_recipient on mdm.aa_email_log (job_id, recipient) where job_id is not null;
  -- the foreign key
  create index ix_aa_email_log_tenant on mdm.aa_email_log (tenant_id);
end
$$;

call pg_temp.if_stand_in('mdm.aa_email_log', $$
  comment on table mdm.aa_email_log is 'Emails sent or tried (a stand-in if the platform has none).';
  comment on column mdm.aa_email_log.id is 'Row number.';
  comment on column mdm.aa_email_log.tenant_id is 'The sending tenant; NULL for the platform.';
  comment on column mdm.aa_email_log.job_id is 'The job that sends it; no foreign key, jobs are deleted before their log.';
  comment on column mdm.aa_email_log.recipient is 'Address of one recipient.';
  comment on column mdm.aa_email_log.subject is 'Subject line.';
  comment on column mdm.aa_email_log.status is 'Delivery status.';
  comment on column mdm.aa_email_log.provider is 'The mail provider.';
  comment on column mdm.aa_email_log.provider_message_id is 'Message ID, unique per provider and used for deduplication.';
  comment on column mdm.aa_email_log.error is 'Why sending failed.';
  comment on column mdm.aa_email_log.refused is 'Whether the provider refused it permanently. A retry skips it, and a replay tries again.';
  comment on column mdm.aa_email_log.unknown_sends is
    'Attempts whose reply was lost, each of which may have sent it. After two, it is not sent again.';
  comment on column mdm.aa_email_log.created_at is 'When the first attempt began.';
  comment on column mdm.aa_email_log.sent_at is 'When the provider accepted it; NULL unless the status is sent.';
$$);

-- Stand-in for the platform's list of addresses that get no email (D20, S2.1).
do $$
begin
  if to_regclass('mdm.aa_email_suppression') is not null then
    return;
  end if;

  create table mdm.aa_email_suppression (
    id bigint generated always as identity primary key,
    tenant_id uuid references mdm.aa_tenant (id) on delete cascade,
    address text not null,
    reason text not null default '',
    created_at timestamptz not null default clock_timestamp(),
    constraint aa_email_suppression_address_check check (address = lower(address) and address <> '')
  );

  -- found by address, whatever the tenant
  create unique index uq_aa_email_suppression_address on mdm.aa_email_suppression (address, tenant_id) nulls not distinct;
  -- the foreign key
  create index ix_aa_email_suppression_tenant on mdm.aa_email_suppression (tenant_id);
end
$$;

call pg_temp.if_stand_in('mdm.aa_email_suppression', $$
  comment on table mdm.aa_email_suppression is 'Addresses that get no email (a stand-in if the platform has none).';
  comment on column mdm.aa_email_suppression.id is 'Row number.';
  comment on column mdm.aa_email_suppression.tenant_id is 'The tenant that it applies to; NULL for all tenants.';
  comment on column mdm.aa_email_suppression.address is 'The address in lower case.';
  comment on column mdm.aa_email_suppression.reason is 'bounce, complaint, unsubscribe ...';
  comment on column mdm.aa_email_suppression.created_at is 'When the address was suppressed.';
$$);

-- Stand-in for the platform's uploads (D20): one row a file that bulk_import brings into ddm_entity (S2.2).
do $$
begin
  if to_regclass('mdm.aa_import') is not null then
    return;
  end if;

  create table mdm.aa_import (
    id uuid primary key default gen_random_uuid(),
    tenant_id uuid not null references mdm.aa_tenant (id),
    entity_type_id uuid not null references mdm.ddm_entity_type (id),
    file_name text not null default '',
    status mdm.import_status not null default 'pending',
    error text,
    rows_total int,
    rows_imported int not null default 0,
    rows_rejected int not null default 0,
    last_row_no int not null default 0,
    report jsonb,
    created_at timestamptz not null default clock_timestamp(),
    completed_at timestamptz,
    constraint aa_import_completed_check check ((status in ('done', 'failed')) = (completed_at is not null))
  );

  -- the foreign keys
  create index ix_aa_import_tenant on mdm.aa_import (tenant_id);
  create index ix_aa_import_entity_type on mdm.aa_import (entity_type_id);
end
$$;

call pg_temp.if_stand_in('mdm.aa_import', $$
  comment on table mdm.aa_import is 'Uploads for bulk_import (a stand-in if the platform has none).';
  comment on column mdm.aa_import.id is 'The upload; the job''s payload names it.';
  comment on column mdm.aa_import.tenant_id is 'The tenant that gets the entities.';
  comment on column mdm.aa_import.entity_type_id is 'Their type.';
  comment on column mdm.aa_import.file_name is 'Name of the file that was uploaded.';
  comment on column mdm.aa_import.status is 'Import status.';
  comment on column mdm.aa_import.error is 'Why it failed as a whole; a bad row has its own error.';
  comment on column mdm.aa_import.rows_total is 'Rows at the start of this pass; NULL until it starts.';
  comment on column mdm.aa_import.rows_imported is 'Rows of this pass that are in ddm_entity.';
  comment on column mdm.aa_import.rows_rejected is 'Rows rejected in this pass.';
  comment on column mdm.aa_import.last_row_no is 'The last row processed. The next chunk starts after it.';
  comment on column mdm.aa_import.report is 'Final summary: rows, imported, rejected, and the 20 most frequent errors (error, rows, first_row).';
  comment on column mdm.aa_import.created_at is 'When it was uploaded.';
  comment on column mdm.aa_import.completed_at is 'When it became done or failed; otherwise NULL.';
$$);

-- Stand-in for the platform's staging rows (D20): the rows of an upload, before and after bulk_import has taken them (S2.2).
do $$
begin
  if to_regclass('mdm.aa_import_row') is not null then
    return;
  end if;

  create table mdm.aa_import_row (
    import_id uuid not null references mdm.aa_import (id) on delete cascade,
    row_no int not null,
    entity_key text,
    attributes jsonb,
    status mdm.import_row_status not null default 'pending',
    error text,
    entity_id uuid references mdm.ddm_entity (id) on delete set null,
    primary key (import_id, row_no),
    constraint aa_import_row_no_check check (row_no >= 1)
  );

  -- the foreign key
  create index ix_aa_import_row_entity on mdm.aa_import_row (entity_id) where entity_id is not null;
end
$$;

call pg_temp.if_stand_in('mdm.aa_import_row', $$
  comment on table mdm.aa_import_row is 'Rows of the uploads (a stand-in if the platform has none).';
  comment on column mdm.aa_import_row.import_id is 'The upload.';
  comment on column mdm.aa_import_row.row_no is 'Position in the file, from 1.';
  comment on column mdm.aa_import_row.entity_key is 'The entity key from the file. The job validates it.';
  comment on column mdm.aa_import_row.attributes is 'The attributes from the file.';
  comment on column mdm.aa_import_row.status is 'Row status.';
  comment on column mdm.aa_import_row.error is 'Why it was rejected.';
  comment on column mdm.aa_import_row.entity_id is 'The entity that it created or updated.';
$$);

-- Stand-in for the platform's outbox (D20): events for external consumers, dispatched by outbox_dispatch (S1.2, S2.4). A row has a
-- state of its own; a cursor over ids would miss what commits late.
do $$
begin
  if to_regclass('mdm.aa_outbox_event') is not null then
    return;
  end if;

  create table mdm.aa_outbox_event (
    id bigint generated always as identity primary key,
    tenant_id uuid references mdm.aa_tenant (id),
    event_type text not null,
    object_type text not null default '',
    object_id text,
    payload jsonb not null default '{}',
    created_at timestamptz not null default clock_timestamp(),
    planned_at timestamptz,
    dispatched_at timestamptz
  );

  -- what has no deliveries yet, oldest first
  create index ix_aa_outbox_event_unplanned on mdm.aa_outbox_event (id) where planned_at is null and dispatched_at is null;
  -- what the compaction deletes
  create index ix_aa_outbox_event_dispatched on mdm.aa_outbox_event (dispatched_at) where dispatched_at is not null;
  -- the foreign key
  create index ix_aa_outbox_event_tenant on mdm.aa_outbox_event (tenant_id);
end
$$;

call pg_temp.if_stand_in('mdm.aa_outbox_event', $$
  comment on table mdm.aa_outbox_event is 'Events for external consumers (a stand-in if the platform has none).';
  comment on column mdm.aa_outbox_event.id is 'The event.';
  comment on column mdm.aa_outbox_event.tenant_id is 'The tenant that it concerns, NULL = the platform.';
  comment on column mdm.aa_outbox_event.event_type is 'What happened, for instance entity.updated.';
  comment on column mdm.aa_outbox_event.object_type is 'Type of the affected object.';
  comment on column mdm.aa_outbox_event.object_id is 'Id of that object.';
  comment on column mdm.aa_outbox_event.payload is 'The data sent to consumers.';
  comment on column mdm.aa_outbox_event.created_at is 'When it happened.';
  comment on column mdm.aa_outbox_event.planned_at is 'When its deliveries were created, one per subscribed endpoint; NULL until then.';
  comment on column mdm.aa_outbox_event.dispatched_at is
    'When its last delivery ended; NULL until then. compact_outbox deletes the event after its retention.';
$$);

-- Stand-in for the platform's webhook consumers (D20, S2.4).
do $$
begin
  if to_regclass('mdm.aa_webhook_endpoint') is not null then
    return;
  end if;

  create table mdm.aa_webhook_endpoint (
    id uuid primary key default gen_random_uuid(),
    tenant_id uuid not null references mdm.aa_tenant (id) on delete cascade,
    url text not null,
    secret text not null,
    event_types text[] not null default '{}',
    enabled boolean not null default true,
    failures int not null default 0,
    paused_until timestamptz,
    created_at timestamptz not null default clock_timestamp(),
    constraint aa_webhook_endpoint_url_check check (url ~ '^https?://')
  );

  -- the foreign key
  create index ix_aa_webhook_endpoint_tenant on mdm.aa_webhook_endpoint (tenant_id);
end
$$;

call pg_temp.if_stand_in('mdm.aa_webhook_endpoint', $$
  comment on table mdm.aa_webhook_endpoint is 'Consumers of events (a stand-in if the platform has none).';
  comment on column mdm.aa_webhook_endpoint.id is 'The endpoint.';
  comment on column mdm.aa_webhook_endpoint.tenant_id is 'The tenant whose events it gets.';
  comment on column mdm.aa_webhook_endpoint.url is 'Where events are posted to.';
  comment on column mdm.aa_webhook_endpoint.secret is 'Signing secret: whsec_ followed by base64 (Standard Webhooks).';
  comment on column mdm.aa_webhook_endpoint.event_types is 'Subscribed event types; empty for all.';
  comment on column mdm.aa_webhook_endpoint.enabled is 'Whether it receives requests. A 410 response disables it.';
  comment on column mdm.aa_webhook_endpoint.failures is 'Consecutive failures that paused it. While above 0, it gets one request at a time.';
  comment on column mdm.aa_webhook_endpoint.paused_until is 'No request is sent before this time; NULL if it is not paused.';
  comment on column mdm.aa_webhook_endpoint.created_at is 'When it was registered.';
$$);

-- Stand-in for the platform's deliveries (D20): one row an event and endpoint (S2.4).
do $$
begin
  if to_regclass('mdm.aa_webhook_delivery') is not null then
    return;
  end if;

  create table mdm.aa_webhook_delivery (
    event_id bigint not null references mdm.aa_outbox_event (id) on delete cascade,
    endpoint_id uuid not null references mdm.aa_webhook_endpoint (id) on delete cascade,
    status mdm.webhook_delivery_status not null default 'pending',
    attempts int not null default 0,
    available_at timestamptz not null default clock_timestamp(),
    job_id bigint,
    lease_no bigint,
    response_status int,
    last_error text,
    created_at timestamptz not null default clock_timestamp(),
    completed_at timestamptz,
    primary key (event_id, endpoint_id),
    constraint aa_webhook_delivery_attempts_check check (attempts >= 0),
    constraint aa_webhook_delivery_completed_check check ((status in ('delivered', 'dlq')) = (completed_at is not null))
  );

  -- what an endpoint is to get next
  create index ix_aa_webhook_delivery_due on mdm.aa_webhook_delivery (endpoint_id, available_at, event_id)
    where status in ('pending', 'failed');
  -- what is being posted
  create index ix_aa_webhook_delivery_posting on mdm.aa_webhook_delivery (endpoint_id) where job_id is not null;
  -- what was given up
  create index ix_aa_webhook_delivery_dlq on mdm.aa_webhook_delivery (endpoint_id, event_id) where status = 'dlq';
  -- the foreign key
  create index ix_aa_webhook_delivery_endpoint on mdm.aa_webhook_delivery (endpoint_id);
end
$$;

call pg_temp.if_stand_in('mdm.aa_webhook_delivery', $$
  comment on table mdm.aa_webhook_delivery is 'Events on their way to endpoints (a stand-in if the platform has none).';
  comment on column mdm.aa_webhook_delivery.event_id is 'The event.';
  comment on column mdm.aa_webhook_delivery.endpoint_id is 'The endpoint.';
  comment on column mdm.aa_webhook_delivery.status is 'Delivery status.';
  comment on column mdm.aa_webhook_delivery.attempts is 'Attempts so far.';
  comment on column mdm.aa_webhook_delivery.available_at is 'Earliest time of the next attempt.';
  comment on column mdm.aa_webhook_delivery.job_id is 'The job that has claimed it, or NULL. The claim is valid while that job runs under lease_no.';
  comment on column mdm.aa_webhook_delivery.lease_no is 'The lease of that job.';
  comment on column mdm.aa_webhook_delivery.response_status is 'HTTP status of the last response; NULL if there was none.';
  comment on column mdm.aa_webhook_delivery.last_error is 'Why the last post failed.';
  comment on column mdm.aa_webhook_delivery.created_at is 'When the delivery was planned.';
  comment on column mdm.aa_webhook_delivery.completed_at is 'When it became delivered or dlq; otherwise NULL.';
$$);

-- Whoever indexes ddm_entity has its owner's privileges, so our stand-in belongs to a role that owns nothing else.
-- Schema version 1 did not mark the indexes that it built: they are recognised by name and status.
reset role;
do $$
declare
  v_owner regrole := (select c.relowner from pg_catalog.pg_class c where c.oid = 'mdm.ddm_entity'::regclass);
  v_index regclass;
begin
  if v_owner = 'mdm_platform'::regrole then
    call pg_temp.lock_table('mdm.ddm_entity');
  end if;
  if to_regprocedure('mdm._index_ddl(text, text)') is not null and pg_has_role(v_owner, 'usage') then
    for v_index in
      select i.indexrelid
      from pg_catalog.pg_index i
      join pg_catalog.pg_class c on c.oid = i.indexrelid
      where i.indrelid = 'mdm.ddm_entity'::regclass
        and (c.relname ~ '^ix_entity_attribute_.*_[0-9a-f]{12}$'
          or c.relname ~ '^ix_entity_attributes_gin_' and exists (
            select
            from mdm.ddm_entity_type t
            where t.gin_index_status <> 'none'
              and strpos(pg_catalog.pg_get_indexdef(c.oid), t.id::text) > 0))
    loop
      execute format('comment on index %s is %L', v_index, 'Made by mdm jobs.');
    end loop;
  end if;
  if v_owner = 'mdm_platform'::regrole then
    alter table mdm.ddm_entity owner to mdm_entity_owner;
    grant all on mdm.ddm_entity to mdm_platform;
  end if;
end
$$;

$migration$);
