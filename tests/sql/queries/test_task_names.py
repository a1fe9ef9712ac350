"""Where many tasks share a kind, filters, searches and groups tell them apart."""

import psycopg
import pytest
from psycopg.types.json import Jsonb

from factories.jobs import call, claim_one, fail, value
from factories.tasks import SHARED_KINDS, dead_task, enqueue_task

shared_kinds = pytest.mark.parametrize("kind", SHARED_KINDS)


def found(conn, function, **filter):
    return sorted(row["job_id"] for row in call(conn, function, filter=filter))


@shared_kinds
def test_dead_jobs_of_one_task_are_found_and_replayed(conn, kind):
    first, other, last = (
        dead_task(conn, kind, name, page=n) for n, name in enumerate(["a.index", "a.purge", "a.index"])
    )
    for function in ("list_jobs", "search_jobs", "replay_jobs", "discard_jobs"):
        assert found(conn, function, task="a.index") == [first, last]
        assert found(conn, function, task="a.ind") == found(conn, function, task=kind) == []
    assert found(conn, "search_jobs", text="purg") == found(conn, "search_jobs", payload={"page": 1}) == [other]
    assert value(conn, "select task from mdm.v_job_dlq where id = %s", other) == "a.purge"
    [row] = call(conn, "search_jobs", filter={"task": "a.purge"})
    assert 'task": "a.purge", "args": [], "kwargs": {"page": 1}, ' in row["arguments"]


@shared_kinds
def test_waiting_jobs_of_one_task_are_retried_or_cancelled(conn, kind):
    job_id, _ = (enqueue_task(conn, kind, name) for name in ("a.index", "a.purge"))
    for _ in range(2):
        fail(conn, claim_one(conn, kind), "timeout")
    assert found(conn, "retry_jobs", task="a.index") == found(conn, "stop_jobs", task="a.index") == [job_id]


def test_celery_task_is_found_in_all_its_kinds(conn):
    job_ids = [dead_task(conn, kind, "shop.add") for kind in ("shop.add", "shop.add:mail", "celery:mail")]
    dead_task(conn, "shop.sum", "shop.sum")
    assert found(conn, "replay_jobs", task="shop.add") == found(conn, "search_jobs", text="add") == job_ids


@shared_kinds
def test_dead_jobs_are_grouped_by_task_on_request(conn, kind):
    _, other, last = (dead_task(conn, kind, name) for name in ("a.index", "a.purge", "a.index"))
    assert [row["jobs"] for row in call(conn, "group_dead_jobs")] == [3]
    groups = call(conn, "group_dead_jobs", filter={"by_task": True})
    assert [(row["jobs"], row["last_job_id"]) for row in groups] == [(2, last), (1, other)]
    with pytest.raises(psycopg.Error, match="by_task must be true"):
        call(conn, "group_dead_jobs", filter={"by_task": "yes"})


@pytest.mark.parametrize(("kind", "hidden"), [("django.default", 2), ("native", 0)])
def test_timeline_leaves_out_the_steps_of_the_django_backend(conn, kind, hidden):
    job_id = enqueue_task(conn, kind, "a.index")
    lease_no = claim_one(conn, kind)["lease_no"]
    names = [f"django.started {lease_no}", f"django.raised {lease_no}", "of a hook"]
    for name in names:
        call(conn, "save_step", job_id=job_id, lease_no=lease_no, name=name, value=Jsonb({}))
    assert [row["detail"] for row in call(conn, "job_timeline", job_id=job_id) if row["event"] == "step"] == names[
        hidden:
    ]
