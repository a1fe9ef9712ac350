-- Whether jobs of a kind are enqueued at all. Triggers and the upkeep ask first: the platform's own writes go on while a kind is switched off,
-- and what they ask for waits.
create or replace function mdm._is_enabled(p_job_kind text)
returns boolean
language sql
stable
parallel safe
as $$
  select exists (
    select
    from mdm.aa_job_kind k
    where k.job_kind = p_job_kind
      and k.enabled);
$$;

comment on function mdm._is_enabled(text) is 'Whether the kind is registered and enabled. Private.';
