-- Begins the search for obstacles, and works out what the checks have in common.
--
-- Each check in this folder appends to the JSON array mdm.obstacles, and report.sql shows them together:
--   kinds    the built-in kinds that it affects: NULL for the engine, and an empty array for all of them
--   problem  what is wrong, with the remedy
--   cure     statements that remove it without loss, or NULL. They are printed, and never run. They must work as
--            printed, and one that would take a rule away from the platform is a comment
--   subject  its cause, and what it concerns, for `jobrunner migrate --plan`. That writes a file for review, and so
--            also proposes what is not safe alone. Without a cause, it takes the cure, or leaves the problem open
--   example  a statement that only such a file shows, as one way to settle an open problem
--   adds     the column that the cure adds, as table.column. Later cures may name it
--   stops    always; installation, if an upgrade only warns because earlier releases accepted it; or never
-- `jobrunner migrate --check` runs these files too, possibly on a standby, so they must not write or use temporary
-- routines. Our roles may not exist then.
-- `jobrunner doctor` runs some of them with mdm.is_doctor on. Its login may read only the catalogs, and will not add
-- the labels and grants that an installer would.

-- The planner expects 100 elements in each JSON array, so JIT would spend seconds on checks that take milliseconds.
set local jit = off;

do $$
declare
  c_owner constant name := coalesce(
    (select pg_get_userbyid(p.proowner) from pg_catalog.pg_proc p where p.oid = to_regprocedure('mdm._no_roles()')),
    'mdm_owner');
  -- These may also own a platform's tables, so the comment decides. The last owns a copy that is not yet adopted.
  c_stand_in_owners constant name[] := array[c_owner, 'mdm_entity_owner'] || array(
    select pg_get_userbyid(c.relowner)
    from pg_catalog.pg_class c
    where c.oid = to_regclass('mdm.aa_job') and current_setting('mdm.adopting') <> '');
  v_applied text[] := '{}';
begin
  if to_regclass('mdm.aa_schema_migration') is not null
    and current_setting('mdm.is_doctor', true) is distinct from 'on'
  then
    v_applied := array(select m.id from mdm.aa_schema_migration m);
  end if;
  perform set_config('mdm.obstacles', '[]', true),
    set_config('mdm.owner', c_owner, true),
    set_config('mdm.applied', v_applied::text, true);

  perform set_config('mdm.platform',
    coalesce(jsonb_agg(e.entry || to_jsonb(o) || to_jsonb(s) order by e.place), '[]')::text, true)
  from jsonb_array_elements(current_setting('mdm.contract')::jsonb) with ordinality e (entry, place)
  cross join lateral (
    select c.oid, pg_get_userbyid(c.relowner) = 'mdm_platform'
      or (pg_get_userbyid(c.relowner) = any (c_stand_in_owners)
        and coalesce(obj_description(c.oid, 'pg_class') like '%stand-in%', false))
    from pg_catalog.pg_class c
    where c.oid = to_regclass('mdm.' || (e.entry ->> 'table'))
    union all
    select t.oid, pg_get_userbyid(t.typowner) = 'mdm_platform'
    from pg_catalog.pg_type t
    where t.typnamespace = to_regnamespace('mdm') and t.typname = e.entry ->> 'type') o (oid, is_stand_in)
  -- Finds the sequences that our inserts use. A serial column's default calls nextval as the role that inserts, even
  -- through a view. We follow a view only if it reads one relation, because otherwise the dependencies do not say which
  -- of them gets the rows.
  cross join lateral (
    with recursive written (oid) as (
      select o.oid where e.entry ? 'insert' and not e.entry ? 'optional'
      union
      select b.oid
      from written w
      cross join lateral (
        select min(d.refobjid)
        from pg_catalog.pg_rewrite r
        join pg_catalog.pg_depend d
          on d.classid = r.tableoid and d.objid = r.oid and d.refclassid = 'pg_catalog.pg_class'::regclass
        where r.ev_class = w.oid and r.ev_type = '1' and d.refobjid <> w.oid
        having count(distinct d.refobjid) = 1) b (oid)
      -- 68 stands for INSTEAD OF INSERT.
      where not exists (select from pg_catalog.pg_trigger g where g.tgrelid = w.oid and g.tgtype & 68 = 68))
    select coalesce(array_agg(distinct c.oid), '{}')
    from written w
    join pg_catalog.pg_attrdef a on a.adrelid = w.oid
    join pg_catalog.pg_depend d
      on d.classid = a.tableoid and d.objid = a.oid and d.refclassid = 'pg_catalog.pg_class'::regclass
    join pg_catalog.pg_class c on c.oid = d.refobjid and c.relkind = 'S') s (sequences);
end
$$;
