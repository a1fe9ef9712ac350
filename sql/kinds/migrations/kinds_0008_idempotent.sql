-- Lets the long jobs return early after a crash. An operator who has changed a kind's stale_ttl has chosen its wait, so
-- that kind is left alone. This runs once, so an operator can still turn the setting off. A new installation has no
-- rows yet, and gets the setting from mdm._seed_kinds.
call pg_temp.migrate('kinds_0008_idempotent', $migration$

do $do$
declare
  c_seeded_ttls constant jsonb :=
    '{"reindex": "30 min", "bulk_import": "60 min", "index_sync": "120 min", "gin_backfill": "240 min"}';
begin
  -- The adoption of an older copy tries this in an empty schema that lacks the column.
  if exists (select from mdm.aa_job_kind k where c_seeded_ttls ? k.job_kind) then
    update mdm.aa_job_kind k
    set idempotent = true
    where k.stale_ttl = (c_seeded_ttls ->> k.job_kind)::interval;
  end if;
end
$do$;

$migration$);
