"""What a platform sees of a reindex or import in ddm_entity: IDs, locks, settings and the GIN index."""

import pytest

from factories.entities import add_entities, chunk, make_stale, make_type
from factories.jobs import claim_one, enqueue, value
from factories.uploads import claimed_import, run_chunks, upload

SETTINGS = "select current_setting('mdm.job_id', true) as job_id, current_setting('mdm.import_id', true) as import_id"
HISTORY = f"""
    create table public.history (job_id text, import_id text);
    create function public.record() returns trigger language plpgsql security definer
    as $$ begin insert into public.history {SETTINGS}; return null; end $$;
    create constraint trigger record after insert or update on mdm.ddm_entity initially deferred
    for each row execute function public.record()"""
NOW_MS = "select floor(extract(epoch from clock_timestamp()) * 1000)"


@pytest.fixture
def thing(conn):
    return make_type(conn, searchable=["name"])


@pytest.fixture
def history(conn):
    """Return a function that takes the settings which a deferred trigger has seen."""
    conn.execute(HISTORY)
    yield lambda: conn.execute("delete from public.history returning job_id, import_id").fetchall()
    conn.execute("drop function public.record cascade")


def test_new_entities_get_ids_of_version_7_in_the_order_of_their_creation(conn, tenant, thing):
    began_ms = value(conn, NOW_MS)
    entities = add_entities(conn, tenant, thing, [{"n": n} for n in range(50)])
    assert {entity.version for entity in entities} == {7}
    assert began_ms <= entities[0].int >> 80 <= value(conn, NOW_MS)
    assert value(conn, "select array_agg((attributes -> 'n')::int order by id) from mdm.ddm_entity") == list(range(50))


def test_reindex_leaves_no_trace_in_rows_with_correct_vectors(conn, tenant, thing):
    add_entities(conn, tenant, thing, [{"name": "a"}] * 3)
    headers = "select ctid, xmin, xmax from mdm.ddm_entity order by id"
    before = conn.execute(headers).fetchall()
    enqueue(conn)
    assert chunk(conn, claim_one(conn))["rows_rebuilt"] == 3
    assert conn.execute(headers).fetchall() == before


def test_trigger_can_tell_which_job_and_import_is_writing(conn, connect, tenant, thing, history):
    worker = connect(role="mdm_worker")
    import_id = upload(conn, tenant, thing, [("1", {"name": "a"})])
    claimed = claimed_import(conn)
    run_chunks(worker, claimed)
    assert history() == [(str(claimed["id"]), str(import_id))]

    make_stale(conn)
    assert not any(history()[0])
    job_id = enqueue(conn)
    chunk(worker, claim_one(worker))
    assert history() == [(str(job_id), "")]
    assert worker.execute(SETTINGS).fetchone() == ("", "")


def test_chunks_keep_the_pending_list_of_a_platforms_gin_index_short(conn, tenant, thing):
    pending_kb = "select 8 * gin_clean_pending_list('mdm.platform_search')"
    given = [(str(n), {"name": " ".join(f"w{n}x{word}" for word in range(1000))}) for n in range(100)]
    with conn.transaction(force_rollback=True):
        conn.execute("create index platform_search on mdm.ddm_entity using gin (search_vector)")
        upload(conn, tenant, thing, given)
        run_chunks(conn, claimed_import(conn))
        assert value(conn, pending_kb) <= 1024
        make_stale(conn)
        enqueue(conn)
        assert chunk(conn, claim_one(conn))["rows_changed"] == 100
        assert value(conn, pending_kb) <= 1024
