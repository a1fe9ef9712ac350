"""Only the statements that need a whole upload escape the caller's statement_timeout."""

import io
from contextlib import closing, suppress

import psycopg
import pytest

from factories.entities import make_type
from factories.jobs import value
from factories.uploads import add_attribute, claimed_import, counts, upload, upload_many
from handlers.context import run
from jobrunner.kinds.bulk_import import db, import_file
from jobrunner.kinds.bulk_import.handler import FIRST_ROWS, bulk_import

TIMEOUTS = "select current_setting('statement_timeout') || ' ' || current_setting('lock_timeout')"


@pytest.fixture
def thing(conn):
    return make_type(conn, "thing", other=["name"])


@pytest.fixture
def watch(conn, tenant, thing):
    """Set a timeout of 30 seconds. `watch` adds a trigger, and returns the list of the timeouts that it sees."""

    def add_trigger(name, event):
        seen = []
        conn.add_notice_handler(lambda notice: notice.message_primary == name and seen.append(notice.message_detail))
        conn.execute(f"create trigger {name} after {event} execute function pg_temp.tell()")
        return seen

    with conn.transaction(force_rollback=True):
        conn.execute("""
            set local statement_timeout = '30s';
            create function pg_temp.tell() returns trigger language plpgsql as $$
            begin
              raise warning '%', tg_name using detail = current_setting('statement_timeout');
              return null;
            end $$""")
        yield add_trigger
        assert value(conn, "show statement_timeout") == "30s"


@pytest.mark.parametrize("autocommit", [True, False])
@pytest.mark.parametrize(
    ("own", "lengthened"), [("30s 0", "4h 30s"), ("1min 1500ms", "4h 1500ms"), ("0 0", "0 0"), ("1d 0", "1d 0")]
)
def test_timeout_is_never_shortened_and_always_restored(connect, autocommit, own, lengthened):
    conn = connect(autocommit=autocommit)
    conn.execute("set statement_timeout = '{}'; set lock_timeout = '{}'".format(*own.split()))
    with db.whole_upload_timeout(conn):
        assert value(conn, TIMEOUTS) == lengthened
    assert value(conn, TIMEOUTS) == own
    with suppress(KeyError), db.whole_upload_timeout(conn):
        raise KeyError
    assert value(conn, TIMEOUTS) == own


@pytest.mark.parametrize(("rows", "width"), [(db.COPY_ROWS + 1, 1), (11, db.COPY_CHARACTERS // 10)])
def test_file_is_staged_in_short_statements(conn, tenant, watch, rows, width):
    copies = watch("copies", "insert on mdm.aa_import_row")
    text = "code,name\n" + "".join(f"{number},{'x' * width}\n" for number in range(rows))
    import_file(conn, io.BytesIO(text.encode()), tenant=tenant, entity_type="thing", key="code")
    assert copies == ["30s", "30s"]
    assert value(conn, "select count(distinct entity_key) from mdm.aa_import_row") == rows


def test_start_and_report_get_longer_than_the_chunks(conn, tenant, thing, watch):
    import_id = upload_many(conn, tenant, thing, 3)
    conn.execute("update mdm.aa_import_row set row_no = row_no + 1000000")  # the end of a large upload
    steps = watch("steps", "update on mdm.aa_import for each row when (old.status <> new.status)")
    writes = watch("writes", "insert on mdm.ddm_entity for each row")
    run(bulk_import, conn, claimed_import(conn))
    assert steps == ["4h", "4h"]
    assert writes == ["30s"] * 3
    assert counts(conn, import_id) == (3, 0, 0, 0)


def test_chain_of_references_gets_longer(conn, tenant, thing, watch):
    add_attribute(conn, thing, "next", reference_type_id=thing)
    rows = 3 * FIRST_ROWS
    upload(conn, tenant, thing, [(str(number), {"next": str((number + 1) % rows)}) for number in range(rows)])
    writes = watch("writes", "insert on mdm.ddm_entity for each row")
    run(bulk_import, conn, claimed_import(conn))
    assert writes == ["4h"] * rows


def test_dry_run_and_its_rejects_get_longer(conn, tenant, thing, watch):
    import_id = db.stage_rows(conn, tenant, thing, "", [(1, None, "{}"), (2, None, "{}")])
    starts = watch("starts", "update of status on mdm.aa_import")
    assert db.preview_import(conn, import_id)["rejected"] == 2
    assert len(list(db.rejected_rows(conn, import_id))) == 2
    with closing(db.rejected_rows(conn, import_id)) as abandoned:
        next(abandoned)
    assert starts == ["4h"] * 3


def test_wait_for_a_lock_keeps_the_callers_limit(conn, connect):
    connect(autocommit=False).execute("lock mdm.aa_import_row")
    conn.execute("set statement_timeout = '1s'")
    with pytest.raises(psycopg.errors.LockNotAvailable):
        db.first_rejects(conn, value(conn, "select gen_random_uuid()"), 1)
