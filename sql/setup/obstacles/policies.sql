-- Finds row-level security that keeps our owner from rows that it needs. Stand-ins count too, since a platform can give
-- them policies. `jobrunner doctor` runs this file as any login, so it reads only the catalogs and the contract.
do $$
declare
  v_entry jsonb;
  v_found record;
begin
  for v_entry in
    select e
    from jsonb_array_elements(current_setting('mdm.contract')::jsonb) e
    where to_regclass('mdm.' || (e ->> 'table')) is not null
      and not e ? 'optional'
  loop
    for v_found in execute current_setting('mdm.hidden_rows_query')
      using to_regclass('mdm.' || (v_entry ->> 'table')), current_setting('mdm.owner')::name,
        array(select c from unnest('{select, insert, update, delete}'::text[]) c where c = 'select' or v_entry ? c)
    loop
      perform set_config('mdm.obstacles', (current_setting('mdm.obstacles')::jsonb || jsonb_build_object(
        'kinds', v_entry -> 'kinds',
        -- The other remedies need a decision.
        'problem', concat(v_found.problem, '.',
          case when v_found.remedy not like 'create policy %' then ' Needs: ' || v_found.remedy end),
        'subject', jsonb_build_object('cause', 'policy'),
        'finding', to_jsonb(v_found),
        'cure', case when v_found.remedy like 'create policy %' then array[v_found.remedy] end,
        'stops', case when v_entry ? 'kinds' then 'installation' else 'always' end))::text, true);
    end loop;
  end loop;
end
$$;
