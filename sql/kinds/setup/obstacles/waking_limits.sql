-- Lists the stored limits that begin to work with this upgrade. Until version 0.18.0, webhooks ignored rates and holds,
-- and a mail counted once for all its recipients. This only warns, because nothing that is stored may stop an upgrade.
-- Older releases lack some of the columns, so rows are read as JSON.
do $add$ begin perform set_config('mdm.checks_of_kinds', current_setting('mdm.checks_of_kinds') || $check$

do $$
declare
  c_first_revision constant int := 21;
  c_named_tenants constant int := 20;  -- for each setting, because every tenant may have the default rate for mail
  c_hint constant text := 'Remove or raise those that you do not want, with `jobrunner limit` of the installed '
    'release. Check each runner''s --cap too. The checklist in docs/operate/upgrades.md has a query for all tenants.';
  v_shared jsonb := '[]';
  v_list text;
begin
  if not current_setting('mdm.has_kinds')::boolean
    or coalesce(nullif(current_setting('mdm.installed_revision'), '')::int, 0) >= c_first_revision
  then
    return;
  end if;
  if to_regclass('mdm.aa_job_shared_limit') is not null then
    v_shared := (select coalesce(jsonb_agg(l), '[]') from mdm.aa_job_shared_limit l);
  end if;

  with scope as (
    select w.work, k.job_kind = 'outbox_dispatch' as is_webhooks, s.name, s.label, s.settings
    from mdm.aa_job_kind k
    join (values ('outbox_dispatch', 'webhook posts'), ('email_send', 'mail recipients')) w (job_kind, work)
      on w.job_kind = k.job_kind
    cross join lateral (
      select k.job_kind, k.job_kind, to_jsonb(k)
      union all
      select l ->> 'name', 'the shared limit ' || (l ->> 'name'), l
      from jsonb_array_elements(v_shared) l
      where l ->> 'name' = to_jsonb(k) ->> 'shared_limit') s (name, label, settings)),
  own as (
    select s.work, s.label, o.setting, coalesce(t.name::text, t.id::text) as tenant,
      row_number() over (partition by s.work, s.label, o.setting order by t.name, t.id) as place
    from scope s
    cross join mdm.aa_tenant t
    cross join lateral (
      select 'a hold'
      where s.is_webhooks and s.settings -> 'tenant_max_running' -> t.id::text = '0'
      union all
      select format('a rate of %s/s', trim_scale(r.rps::numeric))
      from jsonb_extract_path(t.metadata::jsonb, 'rate_limit', s.name, 'rps') r (rps)
      where jsonb_typeof(r.rps) = 'number') o (setting)),
  line (work, text) as (
    select s.work, format('%s has %s %s', s.label, r.name, s.settings ->> r.name)
    from scope s
    cross join unnest('{max_rate, max_rate_per_tenant, max_rate_per_lock_key}'::text[]) r (name)
    where s.settings ->> r.name is not null
      and not (s.is_webhooks and r.name = 'max_rate_per_lock_key')
    union all
    select o.work, concat(o.label, ' has ', o.setting, ' for ',
      string_agg(to_json(o.tenant)::text, ', ' order by o.place) filter (where o.place <= c_named_tenants),
      ' and ' || nullif(greatest(count(*) - c_named_tenants, 0), 0) || ' more')
    from own o
    group by o.work, o.label, o.setting)
  select string_agg(format('%s  - %s: %s', chr(10), l.work, l.text), '' order by l.work desc, l.text collate ucs_basic)
  into v_list
  from line l;

  if v_list is not null then
    raise warning 'with this upgrade, these limits begin to apply to each webhook post and mail recipient:%',
      v_list || chr(10) || 'This does not stop the upgrade'
      using hint = c_hint;
  end if;
exception
  -- A platform's policy may raise any error. Other checks name a missing column or privilege.
  when others then
    raise warning 'with this upgrade, rates and holds begin to apply to each webhook post and mail recipient, but '
      'this login cannot list them: %', sqlerrm
      using hint = c_hint;
end
$$;

$check$, false); end $add$;
