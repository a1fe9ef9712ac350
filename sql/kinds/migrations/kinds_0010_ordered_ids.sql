-- New entities of the stand-in get time-ordered IDs (UUID version 7). A reindex goes by ID, so it then visits them page
-- by page, and an import adds to the end of each index on the ID. A default that somebody has changed stays.
--
-- The first half is the time in 4096ths of a millisecond, with the version inserted after the whole milliseconds. The
-- second half is that of a random UUID, which has the same variant.
call pg_temp.migrate('kinds_0010_ordered_ids', $migration$

call pg_temp.if_stand_in('mdm.ddm_entity', $$
  do $do$
  begin
    if exists (
      select
      from pg_catalog.pg_attrdef d
      join pg_catalog.pg_attribute a on a.attrelid = d.adrelid and a.attnum = d.adnum
      where d.adrelid = 'mdm.ddm_entity'::regclass
        and a.attname = 'id'
        and pg_get_expr(d.adbin, d.adrelid) = 'gen_random_uuid()')
    then
      call pg_temp.lock_table('mdm.ddm_entity');
      alter table mdm.ddm_entity alter column id set default (
        overlay(lpad(to_hex((date_part('epoch', clock_timestamp()) * 4096000)::bigint), 15, '0')
          placing '7' from 13 for 0)
        || right(gen_random_uuid()::text, 17))::uuid;
    end if;
  end
  $do$;
$$);

$migration$);
