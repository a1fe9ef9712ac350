"""An endpoint's headers, max_concurrency and wildcards, also in a platform's own table or view."""

import psycopg
import pytest
from psycopg.types.json import Jsonb

from factories.jobs import call, claim_one, make_tenant, refused, value
from factories.outbox import endpoint, make_endpoint, make_event, make_events, set_headers, store, take
from jobrunner import schema
from runnerkit import eventually
from sessions import background, result

TOKEN = {"Authorization": "Bearer s3cret"}
DROP_COLUMNS = "alter table mdm.aa_webhook_endpoint drop headers cascade, drop max_concurrency cascade"


def details(conn, job):
    return [row["details"] for row in call(conn, "claim_webhooks", job_id=job["id"], lease_no=job["lease_no"])]


@pytest.mark.parametrize("headers", [TOKEN, {"User-Agent": "", "Tenant": "1"}, {}, [], None])
def test_worker_gets_the_headers(conn, connect, tenant, headers):
    set_headers(connect(role="mdm_platform"), make_endpoint(conn, tenant, "http://127.0.0.1/a@b"), headers)
    make_event(conn, tenant)
    worker = connect(role="mdm_worker")
    assert details(worker, claim_one(worker, "outbox_dispatch")) == [{"headers": headers} if headers else None]


def test_invalid_headers_are_refused_without_quoting_them(conn, tenant):
    made = make_endpoint(conn, tenant)
    reserved = ["Webhook-Id", "HOST", "Content-Length", "Connection", "Keep-Alive", "TE", "Trailer", "Upgrade"]
    reserved += ["Transfer-Encoding", "Proxy-Authorization", "Expect"]
    invalid = {
        "is reserved": [{name: "s3cret"} for name in reserved],
        "a name must": [{name: "x"} for name in ("", "X-Key: s3cret", "X-Key\n", "Host ", "Schlüssel")],
        "value of X-Key": [{"X-Key": v} for v in ("s3cret\n", "s3cret\rHost: a", "s3cretä", 1, None, ["s3cret"])],
        "JSON object": ["s3cret", ["s3cret"]],
        "8192 bytes": [{"X-Key": "s3cret" * 2000}],
        "differ only in case": [{"X-Key": "s3cret", "x-key": "s3cret"}],
    }
    for cause, cases in invalid.items():
        for headers in cases:
            with pytest.raises(psycopg.Error, match=cause) as raised:
                set_headers(conn, made, headers)
            assert raised.value.sqlstate == "MJ005"
            assert "s3cret" not in str(raised.value)


def test_authorization_excludes_credentials_in_the_url(conn, tenant):
    set_headers(conn, make_endpoint(conn, tenant), TOKEN)
    with refused("MJ005", match="either Authorization or credentials"):
        conn.execute("update mdm.aa_webhook_endpoint set url = 'http://user:password@127.0.0.1/'")


def test_no_client_role_reads_the_headers(conn):
    for role in "mdm_producer", "mdm_worker", "mdm_monitor", "mdm_admin", "mdm_indexer":
        assert not value(conn, "select has_column_privilege(%s, 'mdm.aa_webhook_endpoint', 'headers', 'select')", role)


def test_writer_needs_only_its_grant_on_the_table(conn, tenant):
    make_endpoint(conn, tenant)
    with conn.transaction(force_rollback=True):
        conn.execute("grant update on mdm.aa_webhook_endpoint to mdm_producer; set local role mdm_producer")
        conn.execute("update mdm.aa_webhook_endpoint set headers = %s", [Jsonb(TOKEN)])
        with refused("MJ005", match="max_concurrency must be at least 1, got 0"):
            conn.execute("update mdm.aa_webhook_endpoint set max_concurrency = 0")


@pytest.mark.parametrize(("max_concurrency", "posts"), [(1, 1), (2, 2), (100, 4), (None, 4)])
def test_max_concurrency_only_lowers_the_limit_of_any_worker(conn, tenant, max_concurrency, posts):
    make_endpoint(conn, tenant)
    conn.execute("update mdm.aa_webhook_endpoint set max_concurrency = %s", [max_concurrency])
    make_events(conn, tenant, 5)
    make_events(conn, tenant, 5)
    job = claim_one(conn, "outbox_dispatch")
    taken = take(conn, job)
    assert len(taken) == posts
    assert take(conn, job) == []
    assert take(conn, claim_one(conn, "outbox_dispatch")) == []
    store(conn, job, taken[:1])
    assert len(take(conn, job)) == 1


@pytest.mark.parametrize(
    ("columns", "expected"),
    [
        ("1 as other", [None] * 4),
        ("""'{"A": "b"}'::text as headers, 'two'::text as max_concurrency""", [None] * 4),
        ("array['A: b'] as headers, 1.5 as max_concurrency", [None] * 4),
        ("0 as max_concurrency", [None] * 4),
        ("2 as max_concurrency", [None] * 2),
        ("""'{"A": "b"}'::jsonb as headers""", [{"headers": {"A": "b"}}] * 4),
        ("""'{"A": "b", "Content-Type": "text/xml"}'::jsonb as headers""", [{"headers": {"A": "b"}}] * 4),
        ("""'{"Host": "b"}'::jsonb as headers""", [None] * 4),
        ("""'[{"name": "A", "value": "b"}]'::jsonb as headers""", [None] * 4),
    ],
)
@pytest.mark.parametrize("relation", ["table", "view"])
def test_platform_may_lack_the_columns_or_use_them_otherwise(conn, tenant, relation, columns, expected):
    make_endpoint(conn, tenant)
    make_events(conn, tenant, 10)
    job = claim_one(conn, "outbox_dispatch")
    store(conn, job, take(conn, job))  # the session has its plans before the table changes
    with conn.transaction(force_rollback=True):
        conn.execute(f"""
            {DROP_COLUMNS};
            alter table mdm.aa_webhook_endpoint rename to subscriber;
            create {relation} mdm.aa_webhook_endpoint as select *, {columns} from mdm.subscriber;
            grant select, update (enabled, failures, paused_until) on mdm.aa_webhook_endpoint to mdm_owner""")
        assert details(conn, job) == expected


def test_trigger_lets_a_job_pause_an_endpoint_that_was_invalid_before(conn, tenant):
    made = make_endpoint(conn, tenant)
    make_event(conn, tenant)
    job = claim_one(conn, "outbox_dispatch")
    with conn.transaction(force_rollback=True):
        conn.execute("""
            drop trigger aa_webhook_endpoint_options on mdm.aa_webhook_endpoint;
            update mdm.aa_webhook_endpoint set headers = '{"A": 1}', max_concurrency = 0;
            create trigger on_every_write before insert or update on mdm.aa_webhook_endpoint
              for each row execute function mdm.check_webhook_endpoint()""")
        store(conn, job, take(conn, job), None, "invalid headers")
        assert endpoint(conn, made)["failures"] == 1
        with refused("MJ005", match="value of A"):
            conn.execute("insert into mdm.aa_webhook_endpoint select * from mdm.aa_webhook_endpoint")


@pytest.mark.slow
def test_stand_in_keeps_columns_of_other_types_that_a_platform_had_added(fresh_dsn, connect):
    conn = connect(dsn=fresh_dsn)
    conn.execute(f"""
        {DROP_COLUMNS}, add headers text default 'ours', add max_concurrency text default 'two';
        delete from mdm.aa_schema_migration where id = 'kinds_0011_endpoint_options';
        delete from mdm._yoyo_migration where migration_id = 'kinds_0011_endpoint_options'""")
    schema.migrate(fresh_dsn)
    assert schema.check(fresh_dsn).current
    assert endpoint(conn, make_endpoint(conn, make_tenant(conn)))["headers"] == "ours"


@pytest.mark.slow
def test_upgrade_adds_the_trigger_while_a_job_records_and_claims(fresh_dsn, connect):
    conn, worker = connect(dsn=fresh_dsn), connect(dsn=fresh_dsn)
    tenant = make_tenant(conn)
    make_endpoint(conn, tenant)
    make_events(conn, tenant, 5)
    conn.execute("""
        drop trigger aa_webhook_endpoint_options on mdm.aa_webhook_endpoint;
        update mdm.aa_schema_object set sha256 = reverse(sha256)""")
    job = claim_one(worker, "outbox_dispatch")
    taken = take(worker, job)
    waits = "select count(*) from pg_locks where relation = 'mdm.aa_webhook_endpoint'::regclass and not granted"
    with worker.transaction():
        store(worker, job, taken)
        upgrade = background(schema.migrate, fresh_dsn)
        eventually(lambda: value(conn, waits))
        assert len(take(worker, job)) == 1
    result(upgrade)


def test_final_star_matches_the_rest_of_a_type(conn, tenant):
    types = ["entity", "entity.", "entity.updated", "entity.link.added", "entityXupdated", "import.done"]
    wanted = {
        ("*",): types,
        ("entity.*", "entity.updated", "entity.u*"): types[1:4],
        ("entity*",): types[:5],
        ("import.done", "entity.link.*"): [types[3], types[5]],
        ("*.updated", "entity_*", "%*", "Entity.*", ""): [],
    }
    endpoints = {patterns: make_endpoint(conn, tenant, "http://127.0.0.1/", *patterns) for patterns in wanted}
    type_of = {make_event(conn, tenant, name): name for name in types}
    taken = take(conn, claim_one(conn, "outbox_dispatch"), 100, 100)
    for patterns, made in endpoints.items():
        assert [type_of[row["event_id"]] for row in taken if row["endpoint_id"] == made] == wanted[patterns]
