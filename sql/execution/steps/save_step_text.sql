-- Saves or reads a step as JSON text. jsonb sorts the keys of an object and rewrites numbers, so with save_step a later
-- run would not see exactly the value that the first run saw. The check of the lease also calls require_isolation.
create or replace function mdm.save_step_text(p_job_id bigint, p_lease_no bigint, p_name text, p_text text default null)
returns text
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
declare
  c_value constant jsonb := p_text::jsonb;
begin
  if p_text is null then
    perform mdm._require_lease(p_job_id, p_lease_no);
    return (
      select mdm._step_text(s.value, s.value_text)
      from mdm.aa_job_step s
      where s.job_id = p_job_id and s.name = p_name);
  end if;
  perform mdm._store_step(p_job_id, p_lease_no, p_name, c_value, nullif(p_text, c_value::text));
  return p_text;
end
$$;

comment on function mdm.save_step_text(bigint, bigint, text, text) is
  'Saves a step as save_step does, but keeps its JSON text as it is, with the order of its keys and the form of its '
  'numbers. With p_text NULL it returns the saved text, or NULL if there is none. Errors: MJ001 the lease is lost; '
  'MJ005 an invalid name, or a value over 4 MiB.';
