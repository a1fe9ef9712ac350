-- Asks a platform for its suppression list. An empty stand-in beside a list of another name would let its addresses
-- get mail. For the same reason, the table for a platform without a list is printed as a comment.
do $add$ begin perform set_config('mdm.checks_of_kinds', current_setting('mdm.checks_of_kinds') || $check$

do $$
begin
  if current_setting('mdm.has_kinds')::boolean
    or to_regclass('mdm.aa_email_suppression') is not null
    or not jsonb_path_exists(current_setting('mdm.platform')::jsonb,
      '$[*] ? (exists (@.table) && @.is_stand_in == false)')
  then
    return;
  end if;
  perform set_config('mdm.obstacles', (current_setting('mdm.obstacles')::jsonb || jsonb_build_object(
    'kinds', array['email_send'],
    'problem', 'mdm.aa_email_suppression is missing, so addresses that the platform has blocked would get mail. Create '
      'it as a view of your list: see "Connect a table with another name" in the manual. Only if you have no such '
      'list, create the table below.',
    'subject', jsonb_build_object('cause', 'suppression list'),
    'cure', array_remove(array[
      format('-- create table mdm.aa_email_suppression (id bigint generated always as identity primary key, '
        'tenant_id uuid%s, address text not null, reason text not null default '''', '
        'created_at timestamptz not null default clock_timestamp(), unique nulls not distinct (address, tenant_id));',
        (select ' references mdm.aa_tenant (id) on delete cascade'
          from pg_catalog.pg_class c
          where c.oid = to_regclass('mdm.aa_tenant') and c.relkind in ('r', 'p'))),
      '-- create index on mdm.aa_email_suppression (tenant_id);',
      format('-- create index on mdm.aa_email_suppression (%s);',
        format(current_setting('mdm.suppression_key'), 'address')),
      -- The table has no tenant policies, so the platform's default privileges must not open it.
      (select '-- revoke all on mdm.aa_email_suppression from '
          || string_agg(distinct g.name, ', ' order by g.name) || ';'
        from pg_catalog.pg_default_acl d
        cross join lateral aclexplode(d.defaclacl) a
        cross join lateral (select case a.grantee when 0 then 'public' else a.grantee::regrole::text end) g (name)
        where d.defaclobjtype = 'r'
          and d.defaclnamespace in (0, to_regnamespace('mdm'))
          and a.grantee <> d.defaclrole)], null),
    'stops', 'always'))::text, true);
end
$$;

$check$, false); end $add$;
