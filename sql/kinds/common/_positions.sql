-- Where the cleanup functions continue. Each reads one batch in a round, however long the history is. A position only
-- saves work: without it, a function starts from the beginning.

-- Returns a hash of the tenants that the login is bound to, or 0 if it sees all.
-- Logins that are bound to different tenants see different rows, so each binding has its own positions.
create or replace function mdm._position_binding()
returns bigint
language sql
as $$
  select coalesce(bit_xor(uuid_hash_extended(t.id, 0)), 0) from unnest(mdm.bound_tenants()) t (id);
$$;

-- Returns the saved position of a task, or an empty object.
create or replace function mdm._read_position(p_task text)
returns jsonb
language plpgsql
as $$
declare
  c_binding constant bigint := mdm._position_binding();
begin
  return coalesce((
    select p.resume_at
    from mdm.aa_cleanup_position p
    where p.task = p_task
      and p.binding = c_binding
    order by p.created_at
    limit 1), '{}');
end
$$;

-- Saves the position of a task. Returns false and saves nothing if another session is saving it.
-- Never waits: a session that holds the row is doing the same work.
create or replace function mdm._save_position(p_task text, p_position jsonb)
returns boolean
language plpgsql
as $$
declare
  c_binding constant bigint := mdm._position_binding();
  c_position constant jsonb := jsonb_strip_nulls(p_position);
  v_created_at timestamptz;
begin
  if c_position = mdm._read_position(p_task) then
    return true;
  end if;
  select min(p.created_at)
  into v_created_at
  from mdm.aa_cleanup_position p
  where p.task = p_task
    and p.binding = c_binding;
  if v_created_at is null then
    insert into mdm.aa_cleanup_position (task, binding, resume_at)
    values (p_task, c_binding, c_position)
    on conflict do nothing;
  else
    update mdm.aa_cleanup_position p
    set resume_at = c_position
    where p.ctid = (
      select o.ctid
      from mdm.aa_cleanup_position o
      where o.task = p_task
        and o.binding = c_binding
        and o.created_at = v_created_at
      for no key update skip locked);
  end if;
  return found;
end
$$;
