"""A signal that is addressed to a workflow also reaches its plain wait for that key."""

import pytest
from psycopg.types.json import Jsonb

from factories.jobs import call, claim_one, fail, make_tenant, value, violations
from factories.waits import brief, continue_job, open_wait, resolve, resume, send, send_to, start_parent, wait
from jobrunner import Jobs, Signal

PLAIN = {"signal": "review"}
OWN = {"signal": "review", "own": True}


@pytest.fixture
def parent(conn):
    return start_parent(conn)


def waiters(conn, job):
    return value(conn, "select mdm.find_signal_waiters('review', %s)", Jsonb({"job_id": job["id"]}))


def purge_signals(conn):
    conn.execute("update mdm.aa_job_signal set expires_at = now()")
    return value(conn, "select mdm._purge_signals(10)")


def replayed(conn, claimed):
    fail(conn, claimed, retryable=False)
    call(conn, "replay_job", job_id=claimed["id"])
    return brief(resume(conn)[1])


@pytest.mark.parametrize("has_tenant", [False, True])
def test_only_the_addressed_job_wakes(conn, connect, has_tenant):
    tenant_id = make_tenant(conn) if has_tenant else None
    jobs = [start_parent(conn, tenant_id=tenant_id) for _ in range(3)]
    for job in jobs:
        wait(conn, job, PLAIN)
    resolve(conn)
    producer, chosen = connect(role="mdm_producer"), jobs[1]
    assert waiters(producer, chosen) == [chosen["id"]]
    assert Jobs().signal(producer, Signal("review"), "yes", to=chosen["id"])
    assert not send_to(producer, chosen, "no")
    conn.execute("select mdm._take_events('-infinity', clock_timestamp(), null)")
    assert value(conn, "select array_agg(waiter_id) from mdm.aa_job_wait_event") == [chosen["id"]]
    resumed, outcomes = resume(conn)
    assert resumed["id"] == chosen["id"]
    assert outcomes == [{"signal": "review", "status": "done", "result": "yes"}]
    assert waiters(producer, chosen) == []
    send(conn, "review", "all", tenant_id=tenant_id)
    assert resolve(conn) == 2
    assert violations(conn) == {}


@pytest.mark.parametrize("until", ["all", "first", "failure"])
def test_addressed_signal_wins_over_a_stored_shared_one(conn, parent, until):
    send(conn, "review", "shared")
    send_to(conn, parent, "mine")
    open_wait(conn, parent, PLAIN, until=until)
    assert brief(resume(conn)[1]) == ["mine"]


def test_addressed_signal_wins_over_the_copy_of_a_purged_shared_one(conn, parent):
    wait(conn, parent, PLAIN, {"signal": "last"})
    send(conn, "review", "shared")
    assert purge_signals(conn) == 1
    send_to(conn, parent, "mine")
    send(conn, "last", 1)
    assert brief(resume(conn)[1]) == ["mine", 1]


@pytest.mark.parametrize("replace", [False, True])
def test_ended_wait_keeps_the_shared_signal(conn, parent, replace):
    wait(conn, parent, PLAIN)
    send(conn, "review", "no")
    resolve(conn)
    assert waiters(conn, parent) == []
    send_to(conn, parent, "yes", replace=replace)
    resumed, outcomes = resume(conn)
    assert brief(outcomes) == ["no"]
    purge_signals(conn)
    assert replayed(conn, resumed) == ["no"]


@pytest.mark.parametrize(("is_shared", "expected"), [(True, "no"), (False, "timeout")])
def test_signal_after_the_deadline_changes_nothing_although_the_wait_is_not_closed(conn, parent, is_shared, expected):
    wait(conn, parent, PLAIN, timeout="1 hour")
    if is_shared:
        send(conn, "review", "no")
    conn.execute("update mdm.aa_job_wait set deadline = clock_timestamp()")
    assert waiters(conn, parent) == []
    send_to(conn, parent, "yes")
    assert brief(resume(conn)[1]) == [expected]


def test_signal_after_the_first_item_changes_nothing_although_the_wait_is_not_closed(conn, parent):
    open_wait(conn, parent, PLAIN, {"signal": "withdrawn"}, until="first")
    send(conn, "review", "no")
    send(conn, "withdrawn")
    assert waiters(conn, parent) == []
    send_to(conn, parent, "yes")
    assert brief(resume(conn)[1]) == ["no", "pending"]


def test_signal_in_time_counts_however_late_the_wait_is_closed(conn, parent):
    open_wait(conn, parent, PLAIN, {"signal": "withdrawn"}, {"sleep": "1 hour"}, until="first")
    send_to(conn, parent, "yes")
    send(conn, "withdrawn")
    conn.execute("update mdm.aa_job_wait set deadline = clock_timestamp()")
    assert brief(resume(conn)[1]) == ["yes", "pending", "pending"]


def test_own_wait_keeps_the_two_signals_apart_also_in_a_successor(conn, parent):
    wait(conn, parent, OWN)
    send_to(conn, parent, "mine")
    continue_job(conn, resume(conn)[0])
    wait(conn, claim_one(conn, "parent"), PLAIN)
    assert waiters(conn, parent) == []
    assert resolve(conn) == 0
    send(conn, "review", "shared")
    assert brief(resume(conn)[1]) == ["shared"]


@pytest.mark.parametrize(("earlier", "expected"), [(OWN, "shared"), (PLAIN, "mine")])
def test_purge_of_the_predecessor_does_not_change_what_a_plain_wait_gets(conn, parent, earlier, expected):
    wait(conn, parent, earlier)
    send_to(conn, parent, "mine")
    continue_job(conn, resume(conn)[0])
    conn.execute("update mdm.aa_job set completed_at = now() - interval '8 days' where status = 'done'")
    assert value(conn, "select mdm.purge_jobs()") == 1
    wait(conn, claim_one(conn, "parent"), PLAIN)
    send(conn, "review", "shared")
    successor, outcomes = resume(conn)
    assert brief(outcomes) == [expected]
    wait(conn, successor, OWN, name="again")
    assert brief(resume(conn, "again")[1]) == ["mine"]


def test_signal_of_another_tenant_neither_reaches_nor_corrects_a_plain_wait(conn):
    job, stranger = start_parent(conn, tenant_id=make_tenant(conn)), str(make_tenant(conn))
    wait(conn, job, PLAIN)
    assert not send_to(conn, job, "foreign", tenant_id=stranger)
    correction = {"key": f"job/{job['id']}/review", "options": Jsonb({"tenant_id": stranger, "replace": True})}
    call(conn, "put_signal", value=Jsonb("foreign"), **correction)
    assert resolve(conn) == 0
    send_to(conn, job, "mine")
    assert resolve(conn) == 1
    call(conn, "put_signal", value=Jsonb("foreign"), **correction)
    assert brief(resume(conn)[1]) == ["mine"]


def test_one_wait_for_both_signals_keeps_them_apart(conn, parent):
    send_to(conn, parent, "mine")
    wait(conn, parent, PLAIN, OWN)
    assert resolve(conn) == 0
    send(conn, "review", "shared")
    assert brief(resume(conn)[1]) == ["shared", "mine"]


def test_signal_lasts_for_the_whole_workflow(conn, parent):
    continue_job(conn, parent)
    wait(conn, claim_one(conn, "parent"), PLAIN)
    resolve(conn)
    send_to(conn, parent, "yes")
    successor, outcomes = resume(conn)
    wait(conn, successor, PLAIN, name="again")
    assert brief(outcomes) == brief(resume(conn, "again")[1]) == ["yes"]


@pytest.mark.parametrize("is_purged", [False, True])
def test_correction_reaches_only_the_waits_that_received_that_signal(conn, parent, is_purged):
    wait(conn, parent, PLAIN)
    send_to(conn, parent, "typo")
    resolve(conn)
    if is_purged:
        purge_signals(conn)
    send_to(conn, parent, "yes", replace=True)
    call(conn, "put_signal", key="review", value=Jsonb("shared"), options=Jsonb({"replace": True}))
    resumed, outcomes = resume(conn)
    assert brief(outcomes) == replayed(conn, resumed) == ["yes"]


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_retention_keeps_a_value_that_no_runner_has_delivered(conn, parent, is_cancelled):
    wait(conn, parent, PLAIN)
    resolve(conn)
    if is_cancelled:
        call(conn, "stop_job", job_id=parent["id"])
    send_to(conn, parent, "yes")
    assert purge_signals(conn) == 1
    if is_cancelled:
        call(conn, "replay_job", job_id=parent["id"])
        wait(conn, claim_one(conn, "parent"), PLAIN)
    assert brief(resume(conn)[1]) == ["yes"]


def test_maintenance_finds_a_signal_whose_event_was_lost(conn, parent):
    wait(conn, parent, PLAIN)
    send_to(conn, parent, "yes")
    conn.execute("delete from mdm.aa_job_wait_event")
    assert value(conn, "select mdm._maintain_waits(10)") == 1


def test_shared_key_that_looks_addressed_reaches_no_plain_wait(conn, parent):
    wait(conn, parent, PLAIN)
    send(conn, f"job/{parent['id']}/review")
    assert resolve(conn) == 0
