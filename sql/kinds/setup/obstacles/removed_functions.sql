-- Finds an application's views and functions that depend on a public function which compat/drop_obsolete.sql drops.
do $add$ begin perform set_config('mdm.checks_of_kinds', current_setting('mdm.checks_of_kinds') || $check$

do $$
begin
  perform set_config('mdm.obstacles', (current_setting('mdm.obstacles')::jsonb || coalesce(jsonb_agg(o), '[]'))::text,
    true)
  from (
    select array['outbox_dispatch'] as kinds, 'always' as stops,
      format('%s calls mdm.%s, which this release removes. Let it call mdm.%s instead, or drop it.',
        regexp_replace(pg_describe_object(d.classid, d.objid, 0), '^rule _RETURN on ', ''),
        split_part(f.signature, '(', 1), f.successor) as problem
    from (values ('claim_deliveries(bigint, bigint, int, int)', 'claim_webhooks'),
      ('record_deliveries(bigint, bigint, jsonb)', 'record_webhooks')) f (signature, successor)
    join pg_catalog.pg_depend d
      on d.refclassid = 'pg_catalog.pg_proc'::regclass and d.refobjid = to_regprocedure('mdm.' || f.signature)
    order by problem) o;
end
$$;

$check$, false); end $add$;
