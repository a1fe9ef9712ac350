"""mdm.heartbeat does all that a worker must do now and then."""

from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest
from psycopg.types.json import Jsonb

from factories.dashboard import bind
from factories.jobs import (
    age,
    call,
    claim,
    claim_one,
    enqueue,
    finish,
    ids,
    job,
    make_job,
    make_kind,
    make_tenant,
    recover,
    refused,
    rows,
    status,
    value,
    violations,
)
from factories.schedules import YEARLY
from factories.waits import wait
from incli import run
from runnerkit import eventually
from sessions import is_blocked

KIND = "beating"
MINUTE = timedelta(minutes=1)

pytestmark = pytest.mark.usefixtures("kind")


@pytest.fixture
def worker(connect):
    return connect(role="mdm_worker")


def beat(worker, *running, kinds=(KIND,), **options):
    lease_nos = [each["lease_no"] for each in running]
    arguments = ["w1", list(kinds), ids(running), lease_nos, Jsonb(options)]
    return value(worker, "call mdm.heartbeat(%s, %s, %s, %s, %s)", *arguments)


def start(worker, **options):
    enqueue(worker, KIND, **options)
    return claim_one(worker, KIND)


def let_maintenance_be_due(conn, worker):
    conn.execute("update mdm.aa_job_upkeep set last_at = last_at - interval '2 minutes'")
    worker.execute("reset all")


def test_only_named_leases_are_extended_and_only_when_due(conn, worker):
    beat(worker)
    fresh, named, unnamed = start(worker), start(worker), start(worker)
    age(conn, named["id"], unnamed["id"], by=MINUTE)
    before = {each: job(conn, each)["heartbeat_at"] for each in ids([fresh, named, unnamed])}
    assert beat(worker, fresh, named) == {"stop": {}, "due": 0}
    assert [each for each in before if job(conn, each)["heartbeat_at"] != before[each]] == [named["id"]]


def test_registration_is_written_only_when_it_changes_or_ages(conn, worker, tenant):
    def registered():
        return rows(conn, "select kinds, tenant_ids, hungry, free, seen_at from mdm.aa_job_runner")

    beat(worker)
    [first] = registered()
    beat(worker)
    assert (registered(), first["hungry"]) == ([first], False)
    conn.execute("update mdm.aa_job_runner set seen_at = seen_at - interval '30 seconds'")
    beat(worker)
    assert registered()[0]["seen_at"] > first["seen_at"]
    beat(worker, notify=True, free=2, tenant_ids=[str(tenant)])
    assert list(registered()[0].values())[:4] == [[KIND], [tenant], True, 2]
    beat(worker, kinds=())
    assert registered() == []


def test_cancelled_job_keeps_its_lock_key_until_it_is_no_longer_named(conn, worker):
    beat(worker)
    cancelled = start(worker, lock_key="k")
    following = enqueue(conn, KIND, lock_key="k")
    call(conn, "cancel_job", job_id=cancelled["id"])
    assert beat(worker)["stop"] == {}  # the answer to the claim may be on its way
    age(conn, cancelled["id"], by=MINUTE)
    assert beat(worker, cancelled)["stop"] == {str(cancelled["lease_no"]): "stopped"}
    assert claim(worker, KIND) == []
    beat(worker)
    assert ids(eventually(lambda: claim(worker, KIND))) == [following]


def test_late_attempt_fails_and_keeps_its_lock_key(conn, worker):
    make_kind(conn, KIND, handler_timeout="1.5 seconds")
    beat(worker)
    late = start(worker, lock_key="k")
    following = enqueue(conn, KIND, lock_key="k")
    age(conn, late["id"], by=MINUTE)
    error = "HandlerTimeout: ran longer than 1.5 s"
    assert beat(worker, late)["stop"] == {str(late["lease_no"]): error}
    assert (status(conn, late["id"]), job(conn, late["id"])["last_error"]) == ("pending", error)
    with refused("MJ001"):
        finish(worker, late)
    assert list(beat(worker, late)["stop"]) == [str(late["lease_no"])]
    assert claim(worker, KIND) == []
    beat(worker)
    assert ids(eventually(lambda: claim(worker, KIND))) == [following]
    assert violations(conn) == {}


def test_handler_is_told_of_its_timeout_only_once_it_can_save_nothing(conn, connect, worker):
    make_kind(conn, KIND, handler_timeout="1 second")
    late = start(worker)
    age(conn, late["id"], by=MINUTE)
    with connect(autocommit=False) as holder:
        holder.execute("select from mdm.aa_job for no key update")
        assert beat(worker, late)["stop"] == {}
        assert status(conn, late["id"]) == "running"
    assert beat(worker, late)["stop"][str(late["lease_no"])].startswith("HandlerTimeout")
    assert status(conn, late["id"]) == "pending"
    with refused("MJ001"):
        call(worker, "save_step", job_id=late["id"], lease_no=late["lease_no"], name="half", value={})


def test_workflow_that_has_read_its_steps_and_waits_can_time_out(conn, connect, worker):
    make_kind(conn, KIND, handler_timeout="1 second")
    wait(worker, start(worker), {"sleep": "0 seconds"})
    assert beat(worker)["due"] == 1
    again = claim_one(worker, KIND)
    age(conn, again["id"], by=MINUTE)
    handler = connect(role="mdm_worker", autocommit=False)
    assert wait(handler, again, {"sleep": "0 seconds"}) is not None
    call(handler, "save_step", job_id=again["id"], lease_no=again["lease_no"], name="progress", value={"done": 1})
    beat(worker, again)
    assert status(conn, again["id"]) == "pending"


def test_schedules_fire_at_every_call_and_maintenance_when_it_is_due(conn, worker):
    make_kind(conn, KIND, retention_done="1 hour", expires_after="1 hour")
    done = make_job(conn, "done", KIND)
    crashed = start(worker)
    beat(worker)
    conn.execute("update mdm.aa_job set completed_at = '2020-01-01Z' where id = %s", [done["id"]])
    age(conn, crashed["id"])
    expired = enqueue(conn, KIND, available_at="2020-01-01Z")
    call(conn, "set_schedule", name="s", cron=YEARLY, job_kind=KIND)
    conn.execute("update mdm.aa_job_schedule set next_at = now(), due_at = now()")
    conn.execute("update mdm.aa_job_upkeep set last_at = clock_timestamp()")
    assert beat(worker)["due"] == 1
    assert [status(conn, each) for each in (done["id"], crashed["id"], expired)] == ["done", "running", "pending"]
    let_maintenance_be_due(conn, worker)
    assert beat(worker)["due"] == 1
    assert [status(conn, each) for each in (crashed["id"], expired)] == ["pending", "failed"]
    assert rows(conn, "select from mdm.aa_job where id = %s", done["id"]) == []


def test_cleanup_goes_on_while_more_is_left(conn, worker):
    conn.execute(
        "insert into mdm.aa_job (job_kind, priority, max_attempts, status, completed_at)"
        " select %s, 1, 1, 'done', '2020-01-01Z' from generate_series(1, 600)",
        [KIND],
    )
    left = []
    for _ in range(2):
        beat(worker)
        left.append(value(conn, "select count(*) from mdm.aa_job"))
    assert left == [100, 0]


@pytest.fixture
def cleanups(conn):
    """Give the kind a cleanup function that counts its calls in a table."""
    conn.execute("""
        create table public.cleanups ();
        create function public.count_cleanup(bigint[]) returns int language sql security definer set lock_timeout = 0
        as 'insert into public.cleanups default values returning 0'""")
    make_kind(conn, KIND, cleanup_function="public.count_cleanup", stale_ttl="15 seconds")
    return lambda: value(conn, "select count(*) from public.cleanups")


def test_slow_cleanup_costs_no_lease_and_no_hold(conn, connect, worker, cleanups):
    running = start(worker)
    pid = worker.info.backend_pid
    with ThreadPoolExecutor(1) as thread:
        with connect(autocommit=False) as slow:
            slow.execute("lock table public.cleanups")
            beating = thread.submit(beat, worker, running)
            eventually(lambda: is_blocked(conn, pid))
            slot = connect(role="mdm_worker")
            later = start(slot, lock_key="k")
            call(conn, "cancel_job", job_id=later["id"])
            assert beat(slot, running, later)["stop"] == {str(later["lease_no"]): "stopped"}
            age(conn, running["id"], later["id"], by=MINUTE)
            assert recover(conn) == {}
        assert beating.result()["stop"] == {}
    assert (recover(conn), status(conn, running["id"]), cleanups()) == ({}, "running", 1)
    assert rows(conn, "select job_id from mdm.aa_job_hold") == [{"job_id": later["id"]}]


def test_bound_login_cleans_up_once_a_minute_and_sees_only_its_jobs(conn, worker, tenant, cleanups):
    make_kind(conn, KIND, handler_timeout="1 second")
    foreign = start(worker, tenant_id=make_tenant(conn, "other"))
    age(conn, foreign["id"], by=timedelta(seconds=2))
    bind(conn, "test_mdm_worker", tenant)
    for _ in range(3):
        assert beat(worker, foreign)["stop"] == {str(foreign["lease_no"]): "gone"}
    assert (cleanups(), status(conn, foreign["id"])) == (1, "running")


def test_failing_timers_leave_the_answer(conn, connect, worker):
    cancelled = start(worker)
    call(conn, "cancel_job", job_id=cancelled["id"])
    beat(worker)
    warnings = []
    worker.add_notice_handler(lambda notice: warnings.append(notice.message_primary))
    call(conn, "set_schedule", name="s", cron=YEARLY, job_kind=KIND)
    conn.execute("update mdm.aa_job_schedule set next_at = now(), due_at = now()")
    conn.execute("""
        create function public.refuse() returns trigger language plpgsql as $$ begin raise 'broken'; end $$;
        create trigger refuse before update on mdm.aa_job_schedule execute function public.refuse()""")
    assert beat(worker, cancelled) == {"stop": {str(cancelled["lease_no"]): "stopped"}, "due": 0}
    assert warnings == ["heartbeat: timers failed: broken"]


def test_heartbeat_works_at_any_default_isolation_but_not_in_a_transaction(conn, worker):
    worker.execute("set default_transaction_isolation = serializable")
    with refused("2D000", match="cannot run inside a transaction") as raised, worker.transaction():
        beat(worker)
    assert "Turn autocommit on" in raised.value.diag.message_hint
    assert beat(worker) == {"stop": {}, "due": 0}


@pytest.mark.parametrize(
    "arguments",
    [
        "null, '{}'",
        "'w', null",
        "'w', '{}', '{1}'",
        "'w', '{}', '{1}', '{null}'",
        "'w', '{}', p_options => '[]'",
        """'w', '{}', p_options => '{"colour": null}'""",
        """'w', '{}', p_options => '{"free": "many"}'""",
        """'w', '{}', p_options => '{"tenant_ids": ["Acme"]}'""",
    ],
)
def test_invalid_arguments_are_refused(worker, arguments):
    with refused("MJ005"):
        worker.execute(f"call mdm.heartbeat({arguments})")


def test_user_is_told_when_only_runners_enforce_a_rate(conn, dsn, tenant):
    notices = []
    conn.add_notice_handler(lambda notice: notices.append(notice.message_primary))

    def notes(settings, *options):
        notices.clear()
        call(conn, "set_tenant_limit", tenant_id=tenant, job_kind=KIND, settings=settings)
        log = run(dsn, "limit", KIND, "--tenant", "one", *options)[2]
        return ["only Python runners" in text for text in ("".join(notices), log)]

    assert notes({"rps": 5}, "--max-rate", "5/s") == [True, True]
    assert notes({"max_running": 1}, "--max-running", "1") == [False, False]
    assert notes({"rps": None}, "--max-rate", "none") == [False, False]
    make_kind(conn, KIND, max_rate_per_tenant="9/s")
    assert notes({"rps": 5}, "--max-rate", "5/s") == [False, False]
