-- Returns the entries that suppress an address. One without a tenant applies to all.
-- A platform's list need not have the column reason, which then counts as empty. An entry may have capitals, and white
-- space that was pasted with it. obstacles/suppression_index.sql asks for the index that either query needs.
create or replace function mdm._suppressions(p_address text)
returns table (tenant_id uuid, reason text)
language plpgsql
stable
parallel safe
set enable_seqscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  c_pads constant text[] := array[' ', '  ', chr(9), chr(10), chr(13), chr(13) || chr(10), chr(160), chr(8203)];
  c_view constant text := pg_get_viewdef('mdm.aa_email_suppression'::regclass);
  c_address constant text := lower(p_address collate ucs_basic);
  v_spellings text[];
begin
  if c_view ~ ' lower[(][^ ]+[)] AS address[,[:space:]]' and c_view !~ 'UNION' then
    -- The index behind such a view has the white space too, so look up the usual paddings, also beside a space.
    v_spellings := c_address || array(
      select unnest(array[c_address || p.pad, p.pad || c_address, p.pad || c_address || p.pad,
        c_address || ' ' || p.pad, ' ' || c_address || p.pad])
      from unnest(c_pads) p (pad));
    return query
      select s.tenant_id::uuid, coalesce(to_jsonb(s) ->> 'reason', '')
      from mdm.aa_email_suppression s
      where s.address = any (v_spellings);
    return;
  end if;
  -- Recipients are ASCII. With this collation, neither the database's language nor the column's collation matters.
  return query
    select s.tenant_id::uuid, coalesce(to_jsonb(s) ->> 'reason', '')
    from mdm.aa_email_suppression s
    where lower(regexp_replace(s.address::text collate ucs_basic,
        E'[\\s\\u00a0\\u2000-\\u200f\\u2028-\\u202f\\u205f\\u2060\\u3000\\ufeff]', '', 'g')) = c_address;
end
$$;

-- Returns the reason why an address is suppressed for this tenant or for all tenants, or NULL if it is not.
create or replace function mdm._suppression_reason(p_tenant_id uuid, p_address text)
returns text
language plpgsql
stable
parallel safe
as $$
begin
  return (
    select s.reason
    from mdm._suppressions(p_address) s
    where s.tenant_id is null or s.tenant_id = p_tenant_id
    order by s.tenant_id is null
    limit 1);
end
$$;
