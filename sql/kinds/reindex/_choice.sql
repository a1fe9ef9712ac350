-- Whose the search vectors are. A platform with its own ddm_entity may compute them in a way that we know nothing of.

-- Returns whether a reindex computes the vectors that the platform wants.
-- It does if a function is registered, if our default has been chosen, or if our trigger writes the vectors.
create or replace function mdm._vectors_are_chosen()
returns boolean
language plpgsql
stable
parallel safe
as $$
begin
  return exists (
      select
      from pg_catalog.pg_trigger t
      where t.tgrelid = 'mdm.ddm_entity'::regclass
        and t.tgfoid = to_regprocedure('mdm._set_search_vector()'))
    or mdm._search_vector_function() is not null
    or exists (select from mdm.aa_default_vectors);
end
$$;

-- Lets a reindex write vectors, or refuses because they would replace the platform's own. Errors: MJ005.
-- A table without any vector gets our default. That counts as a choice, or the next chunk would take this chunk's
-- vectors for the platform's. Call it only after finding entities: an empty table does not show who will fill it.
create or replace function mdm._claim_vectors()
returns void
language plpgsql
as $$
begin
  if mdm._vectors_are_chosen() then
    return;
  end if;
  -- Ask again in the same snapshot, because another reindex may just have committed its choice and its first vectors.
  if exists (select from mdm.ddm_entity e where e.search_vector is not null)
    and not exists (select from mdm.aa_default_vectors)
  then
    raise exception using errcode = 'MJ005',
      message = 'a reindex would replace the search vectors of mdm.ddm_entity, and no function for them is chosen',
      hint = 'Have the installer register the function that computes them, or choose our default. Then replay this '
        'job. See docs/built-in-jobs/reindexing.md#use-your-own-search-vectors.';
  end if;
  insert into mdm.aa_default_vectors default values;
end
$$;
