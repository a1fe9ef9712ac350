"""Fair kinds of one priority share their places."""

from collections import Counter

import pytest

from factories.jobs import call, claim, enqueue, enqueue_many, finish, ids, make_kind, make_tenant
from factories.limits import share_limit


def backlog(conn, kind, jobs=60):
    """Enqueue jobs for a new tenant, and return it."""
    tenant = make_tenant(conn)
    conn.execute("select mdm.enqueue_job(%s, p_tenant_id => %s) from generate_series(1, %s)", [kind, tenant, jobs])
    return tenant


def kinds_of(claimed):
    return Counter(row["job_kind"] for row in claimed)


def position(conn, job_id):
    [row] = call(conn, "explain_job", job_id=job_id)
    return row["detail"] if row["reason"] == "behind others" else row["reason"]


@pytest.fixture(autouse=True)
def kinds(conn):
    make_kind(conn, "a", fair=True)
    make_kind(conn, "b", fair=True)
    make_kind(conn, "plain")


@pytest.mark.parametrize("names_tenants", [False, True])
@pytest.mark.parametrize("settings", [{}, {"fair": False, "max_rate_per_tenant": "1000/s"}], ids=["fair", "rate"])
def test_batch_is_shared_evenly(conn, settings, names_tenants):
    make_kind(conn, "b", **settings)
    tenants = [backlog(conn, "a"), backlog(conn, "b", 4), backlog(conn, "b", 3)]
    options = {"limit": 10, "tenant_ids": tenants if names_tenants else None}
    assert kinds_of(claim(conn, "a", "b", **options)) == {"a": 5, "b": 5}
    assert kinds_of(claim(conn, "a", "b", **options)) == {"a": 8, "b": 2}


@pytest.mark.parametrize("is_shared", [False, True], ids=["claims of one", "one shared slot"])
def test_single_places_are_shared(conn, is_shared):
    if is_shared:
        share_limit(conn, "provider", "a", "b", max_running=1)
    backlog(conn, "a")
    backlog(conn, "b")
    conn.execute("select setseed(0)")
    started = []
    for _ in range(50):
        started += claim(conn, "a", "b", limit=10 if is_shared else 1)
        finish(conn, started[-1])
    assert len(started) == 50
    assert 10 <= kinds_of(started)["b"] <= 40


def test_shared_slot_that_a_member_cannot_fill_goes_to_the_one_with_fewer_jobs(conn):
    share_limit(conn, "provider", "b", "c", "d", max_running=5)
    for kind, jobs in {"a": 20, "b": 5, "c": 5, "d": 1}.items():
        backlog(conn, make_kind(conn, kind, fair=True), jobs)
    for _ in range(20):  # whatever the lot
        with conn.transaction(force_rollback=True):
            assert kinds_of(claim(conn, *"abcd", limit=12)) == {"a": 7, "b": 2, "c": 2, "d": 1}


def test_other_kinds_and_priorities_keep_their_order(conn):
    enqueue_many(conn, "plain", 3)
    backlog(conn, "a")
    enqueue_many(conn, "plain", 3)
    enqueue(conn, "b", priority=200)
    enqueue(conn, "b")
    assert kinds_of(claim(conn, "a", "b", "plain", limit=10)) == {"plain": 3, "a": 6, "b": 1}


def test_full_kind_has_no_places_to_share(conn):
    make_kind(conn, "a", max_running=1)
    for kind in ("a", "plain", "b"):
        backlog(conn, kind)
    claim(conn, "a")
    assert kinds_of(claim(conn, "a", "b", "plain", limit=10)) == {"plain": 10}


@pytest.mark.parametrize("kind", ["a", "b"])
def test_isolated_job_does_not_wait_for_another_tenants_backlog(conn, kind):
    backlog(conn, "a")
    isolated = enqueue(conn, kind, tenant_id=make_tenant(conn))
    conn.execute("update mdm.aa_job set run_alone = true where id = %s", [isolated])
    assert ids(claim(conn, "a", "b", limit=4)) == [isolated]


def test_explain_counts_only_the_tenants_own_jobs_and_names_the_turns(conn):
    call(conn, "announce_runner", runner_id="r", kinds=["a", "b"])
    oldest = enqueue(conn, "a")
    enqueue_many(conn, "a", 1100)
    assert position(conn, oldest) == "next in line"

    tenant = make_tenant(conn)
    first, second = (enqueue(conn, "a", tenant_id=tenant) for _ in range(2))
    assert position(conn, oldest) == "its tenant takes turns with others"
    assert position(conn, first) == "its tenant takes turns with others"
    assert position(conn, second) == "1 job of this kind is ahead of it; its tenant takes turns with others"
    assert position(conn, enqueue(conn, "b")) == "its kind takes turns with a"


def test_explain_counts_the_kinds_that_compete_for_workers_or_a_limit(conn):
    call(conn, "announce_runner", runner_id="r", kinds=["a", "plain"])
    enqueue_many(conn, "plain", 4)
    waiting = enqueue(conn, "a")
    assert position(conn, waiting) == "4 jobs of plain are ahead of it"

    call(conn, "announce_runner", runner_id="its own", kinds=["a"])
    assert position(conn, waiting) == "next in line"
    share_limit(conn, "provider", "a", "plain", max_running=5)
    assert position(conn, waiting) == "4 jobs of plain are ahead of it"

    make_kind(conn, "plain", max_running=1)
    claim(conn, "plain")
    assert position(conn, waiting) == "next in line"
