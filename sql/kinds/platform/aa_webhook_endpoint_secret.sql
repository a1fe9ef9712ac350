-- Requires new secrets to have at least 24 random bytes. A CHECK constraint would reject every update of an endpoint
-- with an older, shorter secret, and so keep its deliveries from being recorded. The triggers are created only on our
-- stand-in; a platform may add them to its own table.
create or replace function mdm._refuse_webhook_secret()
returns trigger
language plpgsql
set search_path = pg_catalog, pg_temp
as $$
begin
  raise exception 'the secret of webhook endpoint % is too short or malformed', new.id
    using errcode = 'MJ005',
      hint = 'Use whsec_ and the base64 of at least 24 random bytes. To rotate, separate the new and the old secret '
        'with a space.';
end
$$;

comment on function mdm._refuse_webhook_secret() is
  'Trigger for aa_webhook_endpoint. Refuses short or malformed secrets. Runs as the writer.';

do $$
begin
  if exists (
    select
    from pg_catalog.pg_class c
    where c.oid = 'mdm.aa_webhook_endpoint'::regclass
      and c.relowner = 'mdm_platform'::regrole
      and not exists (
        select from pg_catalog.pg_trigger t where t.tgrelid = c.oid and t.tgname = 'aa_webhook_endpoint_secret'))
  then
    create trigger aa_webhook_endpoint_secret
      before insert or update of secret on mdm.aa_webhook_endpoint
      for each row
      when (new.secret !~ '^(whsec_)?[A-Za-z0-9+/]{32,}={0,2}( (whsec_)?[A-Za-z0-9+/]{32,}={0,2})*$')
      execute function mdm._refuse_webhook_secret();
  end if;

  -- No base64 text has 4n + 1 digits, so such a secret has lost or gained a character and could never sign.
  if exists (
    select
    from pg_catalog.pg_class c
    where c.oid = 'mdm.aa_webhook_endpoint'::regclass
      and c.relowner = 'mdm_platform'::regrole
      and not exists (
        select from pg_catalog.pg_trigger t where t.tgrelid = c.oid and t.tgname = 'aa_webhook_endpoint_secret_length'))
  then
    create trigger aa_webhook_endpoint_secret_length
      before insert or update of secret on mdm.aa_webhook_endpoint
      for each row
      when (new.secret ~ '(^|[ _])([A-Za-z0-9+/]{4})*[A-Za-z0-9+/]=*( |$)')
      execute function mdm._refuse_webhook_secret();
  end if;
end
$$;
