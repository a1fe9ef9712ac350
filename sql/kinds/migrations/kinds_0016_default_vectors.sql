-- Records that a platform wants our default search vectors. A registered function needs no record here, because
-- mdm._search_vector depends on it.
call pg_temp.migrate('kinds_0016_default_vectors', $migration$

-- Two first reindexes may each insert a row. With a constant key, one of them would wait for the other.
create table mdm.aa_default_vectors (
  id uuid primary key default gen_random_uuid(),
  chosen_at timestamptz not null default clock_timestamp()
);

comment on table mdm.aa_default_vectors is
  'Has a row if a reindex may write our default search vectors to a platform''s own ddm_entity.';
comment on column mdm.aa_default_vectors.id is 'Row ID.';
comment on column mdm.aa_default_vectors.chosen_at is
  'When mdm.set_search_vector_function was called with NULL, or a reindex began to fill a table without vectors.';

call pg_temp.if_stand_in('mdm.ddm_entity_type_attribute', $$
  comment on column mdm.ddm_entity_type_attribute.searchable is
    'Whether its words are in ddm_entity.search_vector. A change enqueues a reindex.';
$$);

$migration$);
