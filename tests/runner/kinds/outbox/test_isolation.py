"""No time in an endpoint, event or delivery, no reply and no error in a post disturbs another endpoint."""

import random
from collections import Counter

import pytest

from devkit.demo.hooks import SECRET, answer, hooks
from factories.jobs import call, claim, make_tenant, rows, value
from factories.outbox import ODD_TIMES, compact, deliveries, make_endpoint, make_event, make_events, states
from handlers.context import run
from jobrunner.kinds.outbox import http
from jobrunner.kinds.outbox.handler import dispatcher_of, outbox_dispatch
from runnerkit import drain

TIME_COLUMNS = {
    "aa_webhook_endpoint": ("id = %(endpoint)s", ("paused_until", "created_at")),
    "aa_outbox_event": ("id = %(event)s", ("created_at", "planned_at", "dispatched_at")),
    "aa_webhook_delivery": ("endpoint_id = %(endpoint)s", ("available_at", "created_at")),
}
STATUSES = (b"200", b"204", b"299", b"301", b"410", b"429", b"500", b"503", b"000", b"101", b"999", b"2000", b"-1")
HEADER_NAMES = (b"retry-after", b"Retry-After", b"content-length", b"transfer-encoding", b"content-type", b"\xff", b"")
ODD_BYTES = (
    b"", b"0", b"-1", b"5\x1f", b"\xc2\xa05", b"1e9", b"nan", b"9" * 400, b"chunked", b"\x00", b"\xff\xfe",
    b"\xed\xa0\x80", b"a\r\n b", b"text/html; charset=nothing", b"x" * 20_000, b"Fri, 31 Dec 9999 23:59:59 -2359",
    b"Mon, 01 Jan 0001 00:00:00 +2359", b"1 Jan 99999999999999999999 0:0", b"HTTP/1.1 200 OK\r\n\r\n",
)  # fmt: skip


@pytest.fixture
def consumer(monkeypatch):
    monkeypatch.setenv("JOBRUNNER_WEBHOOK_ALLOW", "127.0.0.1")
    dispatcher_of.cache_clear()  # it remembers what it has logged
    with hooks() as consumer:
        yield consumer


@pytest.fixture
def dispatch(conn, connect):
    """Run the jobs that are due, with a runner's privileges. An error that would fail one of them is raised."""
    worker = connect(role="mdm_worker")

    def run_due():
        while claimed := claim(conn, "outbox_dispatch"):
            for each in claimed:
                run(outbox_dispatch, worker, each)

    return run_due


@pytest.fixture
def other_tenant(conn, consumer):
    """A tenant whose endpoint is healthy."""
    tenant_id = make_tenant(conn, "other")
    make_endpoint(conn, tenant_id, consumer.url("/other"))
    return tenant_id


def assert_undisturbed(conn, consumer, other_tenant, count):
    assert list(Counter(consumer.ids("/other")).values()) == [1] * count
    found = rows(
        conn,
        """select d.status::text, d.attempts, w.failures
           from mdm.aa_webhook_delivery d join mdm.aa_webhook_endpoint w on w.id = d.endpoint_id
           where w.tenant_id = %s""",
        other_tenant,
    )
    assert found == [{"status": "delivered", "attempts": 1, "failures": 0}] * count


def odd_reply(rng):
    headers = [rng.choice(HEADER_NAMES) + b": " + rng.choice(ODD_BYTES) for _ in range(rng.randrange(3))]
    reply = b"\r\n".join([b"HTTP/1.1 " + rng.choice(STATUSES) + b" x", *headers, b"", rng.choice(ODD_BYTES)])
    return reply if rng.random() < 0.8 else reply[: rng.randrange(len(reply))]


def sending(reply):
    def send(request):
        request.close_connection = True
        request.wfile.write(reply)

    return send


def add_odd_endpoint(conn, rng, url, times):
    """Register an endpoint with one event, and set these columns. Half of the events have their delivery already."""
    tenant_id = make_tenant(conn, url)
    keys = {"endpoint": make_endpoint(conn, tenant_id, url), "event": make_event(conn, tenant_id)}
    if any(table == "aa_webhook_delivery" for table, _ in times) or rng.random() < 0.5:
        conn.execute("update mdm.aa_outbox_event set planned_at = now() where id = %(event)s", keys)
        conn.execute(
            "insert into mdm.aa_webhook_delivery (event_id, endpoint_id) values (%(event)s, %(endpoint)s)", keys
        )
    for (table, column), time in times.items():
        conn.execute(f"update mdm.{table} set {column} = %(at)s where {TIME_COLUMNS[table][0]}", keys | {"at": time})


def test_no_time_disturbs_another_endpoint(conn, consumer, other_tenant, dispatch):
    """Each time has a round of its own, because only the earliest delivery decides when the next job runs."""
    rng = random.Random(1)
    columns = [(table, column) for table, (_, names) in TIME_COLUMNS.items() for column in names]
    for done, time in enumerate(ODD_TIMES, 1):
        for number, column in enumerate(columns):
            add_odd_endpoint(conn, rng, consumer.url(f"/{done}/{number}"), {column: time})
        add_odd_endpoint(conn, rng, consumer.url(f"/{done}/all"), {each: rng.choice(ODD_TIMES) for each in columns})
        make_event(conn, other_tenant)
        dispatch()
        assert_undisturbed(conn, consumer, other_tenant, done)
        call(conn, "give_up_deliveries")
        compact(conn)
        call(conn, "wake_outbox")
        call(conn, "job_warnings")
        assert value(conn, "select count(*) from mdm.aa_webhook_delivery where last_error is not null") == 0
        conn.execute("delete from mdm.aa_webhook_endpoint where tenant_id <> %s", [other_tenant])
    assert set(Counter((one.path, one.webhook_id) for one in consumer.received).values()) == {1}


def test_no_reply_disturbs_another_endpoint(conn, tenant, consumer, other_tenant, dispatch, caplog):
    rng = random.Random(1)
    replies = [odd_reply(rng) for _ in range(120)]
    replies += [b"HTTP/1.1 429 x\r\nretry-after: " + odd + b"\r\n\r\n" for odd in ODD_BYTES]
    by_endpoint = {}
    for number, reply in enumerate(replies):
        consumer.answers[f"/{number}"] = sending(reply)
        by_endpoint[make_endpoint(conn, tenant, consumer.url(f"/{number}"))] = reply
    make_event(conn, tenant)
    make_events(conn, other_tenant, 20)
    dispatch()
    assert_undisturbed(conn, consumer, other_tenant, 20)
    results = [(by_endpoint[one["endpoint_id"]], one) for one in deliveries(conn) if one["endpoint_id"] in by_endpoint]
    assert len(results) == len(replies)
    for reply, delivery in results:
        assert delivery["attempts"] >= 1, reply
        if reply.startswith((b"HTTP/1.1 200 ", b"HTTP/1.1 204 ", b"HTTP/1.1 299 ")):
            assert delivery["status"] == "delivered", reply
    assert "webhook_error" not in caplog.messages


@pytest.mark.parametrize("lifted_by", ["command", "update"])
def test_endpoint_that_was_paused_indefinitely_gets_its_events(conn, tenant, consumer, dispatch, lifted_by):
    endpoint_id = make_endpoint(conn, tenant, consumer.url())
    conn.execute("update mdm.aa_webhook_endpoint set paused_until = 'infinity'")
    make_events(conn, tenant, 3)
    dispatch()
    conn.execute("update mdm.aa_webhook_delivery set available_at = now() - interval '1 minute'")
    call(conn, "settle_outbox")
    assert value(conn, "select count(*) from mdm.aa_job where status = 'pending'") == 0
    assert consumer.received == []
    if lifted_by == "command":
        call(conn, "enable_webhook_endpoint", endpoint_id=endpoint_id)
    else:
        conn.execute("update mdm.aa_webhook_endpoint set paused_until = null")
        call(conn, "settle_outbox")
    dispatch()
    assert states(conn) == ["delivered"] * 3
    assert len(consumer.received) == 3


def test_post_in_flight_does_not_lift_an_indefinite_pause(conn, connect, tenant, consumer, dispatch):
    operator = connect()

    def pause_and_accept(request):
        operator.execute("update mdm.aa_webhook_endpoint set paused_until = 'infinity'")
        answer(204)(request)

    consumer.answers["/ok"] = pause_and_accept
    make_endpoint(conn, tenant, consumer.url())
    conn.execute("update mdm.aa_webhook_endpoint set failures = 1")
    make_events(conn, tenant, 2)
    dispatch()
    assert states(conn) == ["delivered", "pending"]


def test_events_dated_in_the_future_do_not_hide_others_from_maintenance(conn, tenant, consumer, other_tenant, dispatch):
    make_events(conn, tenant, 1000)
    conn.execute("update mdm.aa_outbox_event set created_at = 'infinity'")
    make_event(conn, other_tenant)
    conn.execute("delete from mdm.aa_job")
    call(conn, "settle_outbox")
    dispatch()
    assert_undisturbed(conn, consumer, other_tenant, 1)


def test_dead_events_of_minus_infinity_do_not_stop_retention(conn, tenant):
    endpoint_id = make_endpoint(conn, tenant)
    make_events(conn, tenant, 6000)
    conn.execute("update mdm.aa_outbox_event set planned_at = now(), dispatched_at = '-infinity'")
    conn.execute(
        """insert into mdm.aa_webhook_delivery (event_id, endpoint_id, status, completed_at)
           select id, %s, 'dlq', now() from mdm.aa_outbox_event""",
        [endpoint_id],
    )
    old = make_event(conn, tenant)
    conn.execute("update mdm.aa_outbox_event set planned_at = now(), dispatched_at = '2020-01-01' where id = %s", [old])
    conn.execute("set statement_timeout = '60s'")  # a failure would be an endless loop
    conn.execute("call mdm.cleanup_jobs()")
    assert value(conn, "select count(*) from mdm.aa_outbox_event where id = %s", old) == 0


@pytest.mark.parametrize(
    ("function", "status", "expected"),
    [
        ("signed", 204, (None, "failed")),
        ("_start_of_body", 200, (200, "delivered")),
        ("_start_of_body", 500, (500, "failed")),
    ],
)
def test_unexpected_error_fails_at_most_its_post(
    conn, dsn, tenant, consumer, other_tenant, monkeypatch, caplog, function, status, expected
):
    url = consumer.url("/token-4711-4712").replace("//", "//user:hunter2@")
    secret = f"{SECRET} {SECRET}"
    original = getattr(http, function)

    def faulty(*arguments):
        if arguments[-1] == secret or "token" in str(getattr(arguments[0], "url", "")):
            raise RuntimeError(f"{url} {secret}")
        return original(*arguments)

    monkeypatch.setattr(http, function, faulty)
    consumer.answers["/token-4711-4712"] = answer(status, b"text")
    endpoint_ids = [make_endpoint(conn, tenant, url) for _ in range(3)]
    conn.execute("update mdm.aa_webhook_endpoint set secret = %s where tenant_id = %s", [secret, tenant])
    make_event(conn, tenant)
    make_events(conn, other_tenant, 20)
    drain(dsn, {"outbox_dispatch": outbox_dispatch})

    assert value(conn, "select count(*) from mdm.aa_job where last_error is not null") == 0
    assert_undisturbed(conn, consumer, other_tenant, 20)
    affected = [one for one in deliveries(conn) if one["endpoint_id"] in endpoint_ids]
    assert [(one["response_status"], one["status"]) for one in affected] == [expected] * 3
    [line] = [record for record in caplog.records if record.msg == "webhook_error"]
    assert line.error.startswith(f"RuntimeError at {__name__}:")
    assert f", from {http.__name__}:" in line.error
    written = str([*affected, *map(vars, caplog.records)])
    assert not [part for part in ("hunter2", "token-4711", SECRET) if part in written]
