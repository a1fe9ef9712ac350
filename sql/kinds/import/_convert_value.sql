-- Accepts only spellings that need no locale. The file reader rewrites regional numbers and dates before it stages them.
create or replace function mdm._convert_value(p_value jsonb, p_data_type text)
returns jsonb
language plpgsql
stable
parallel safe
as $$
declare
  c_true constant text[] := '{true,t,yes,y,on,1,x,wahr,ja,j,vrai,oui,verdadero,vero,si,waar}'::text[];
  c_false constant text[] := '{false,f,no,n,off,0,falsch,nein,faux,non,falso,nee,onwaar}'::text[];
  v_text text := p_value #>> '{}';
begin
  if jsonb_typeof(p_value) in ('null', 'array', 'object') then
    return p_value;
  end if;
  v_text := mdm._clean_text(v_text);
  return case
    when v_text = '' then 'null'
    when p_data_type = 'text' then to_jsonb(p_value #>> '{}')
    when p_data_type = 'number' and length(v_text) <= 1000 and v_text ~ '^[+-]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][+-]?[0-9]{1,3})?$'
      then to_jsonb(trim_scale(v_text::numeric))
    when p_data_type = 'boolean' and lower(v_text) = any (c_true) then 'true'
    when p_data_type = 'boolean' and lower(v_text) = any (c_false) then 'false'
    when p_data_type = 'date' and v_text ~ '^[0-9-]{10}([T ]00:00(:00([.]0+)?)?Z?)?$' then to_jsonb(left(v_text, 10))
    when p_data_type = 'timestamp' and jsonb_typeof(p_value) = 'string' then to_jsonb(v_text)
    else p_value
  end;
end
$$;

comment on function mdm._convert_value(jsonb, text) is
  'Converts a value to a data type. A blank becomes null; a value that cannot be converted is returned unchanged. Private.';
