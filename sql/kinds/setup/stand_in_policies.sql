-- Keeps the stand-ins to the tenant of a session, for as long as the platform names a setting for it. A stand-in to
-- which the platform has given policies is left alone, because ours would widen those.
-- Each table gets its own transaction, and one that needs no change is not locked.
do $do$
declare
  c_is_wanted constant boolean := mdm.active_tenant_setting() is not null;
  c_own_rows constant text := $$coalesce(coalesce(tenant_id, '00000000-0000-0000-0000-000000000000')
    = any ((select mdm.visible_tenants())::uuid[]), true)$$;
  v_table record;
begin
  for v_table in
    select c.oid::regclass as id, case
        when t.parent is null then c_own_rows
        -- A reader needs the privilege on the parent, and a view of the endpoints shows every tenant's secrets.
        when t.name = 'aa_webhook_delivery' and pg_get_viewdef('mdm.aa_webhook_endpoint'::regclass) is not null
          then format('exists (select from mdm.aa_outbox_event p where p.id = %I.event_id and %s)', t.name, c_own_rows)
        else format('exists (select from mdm.%I p where p.id = %I.%I and %s)', t.parent, t.name, t.key, c_own_rows)
      end as condition, policies.drops
    from (values
      ('ddm_entity', null, null), ('ddm_attachment', null, null), ('aa_email_log', null, null),
      ('aa_email_suppression', null, null), ('aa_import', null, null), ('aa_import_row', 'aa_import', 'import_id'),
      ('aa_outbox_event', null, null), ('aa_webhook_endpoint', null, null),
      ('aa_webhook_delivery', 'aa_webhook_endpoint', 'endpoint_id')) t (name, parent, key)
    join pg_catalog.pg_class c on c.oid = to_regclass('mdm.' || t.name)
    cross join lateral (
      select count(*) filter (where p.polname in ('mdm_jobs_owner', 'mdm_jobs_tenant')), count(*),
        string_agg(format('drop policy %I on %s;', p.polname, c.oid::regclass), '' order by p.polname)
      from pg_catalog.pg_policy p
      where p.polrelid = c.oid) policies (ours, total, drops)
    where pg_get_userbyid(c.relowner) in ('mdm_platform', 'mdm_entity_owner')
      and policies.ours = policies.total
      -- The guide of 0.15.0 reports each dispatch with such a function, which any policy would make fail.
      and not (t.name = 'aa_webhook_delivery' and exists (
        select from pg_catalog.pg_proc f where f.proconfig @> '{row_security=off}' and f.prosrc ~ t.name))
      and case when c_is_wanted then policies.ours < 2 or not c.relrowsecurity else policies.ours > 0 end
  loop
    call pg_temp.run_with_retries(format('call pg_temp.lock_table(%1$L); %3$s'
      || case when c_is_wanted then $$
        create policy mdm_jobs_owner on %1$s to mdm_owner using (true);
        create policy mdm_jobs_tenant on %1$s using (%2$s);
        alter table %1$s enable row level security;$$
      else 'alter table %1$s disable row level security;' end,
      v_table.id, v_table.condition, v_table.drops));
    -- A file cannot commit under plain.sql, which offers to commit and run it again instead.
    if current_setting('mdm.repeat_step', true) = 'off' then
      set local mdm.repeat_step = on;
      return;
    end if;
    commit;
  end loop;
end
$do$;
