-- The stand-ins have foreign keys to each other. If a platform brings some of the tables itself, mdm_platform, which
-- owns the stand-ins, needs the REFERENCES privilege on those.
do $$
begin
  perform pg_temp.need('mdm_platform', '{"aa_tenant": {"references": []}, "aa_principal": {"references": []}}');
end
$$;
