"""v_job repeats three special values, so that its readers need no privilege on the functions that name them."""

import json

import pytest
from psycopg.types.json import Jsonb

from factories.jobs import enqueue, make_kind, value
from jobrunner.model.job import ClaimedRow
from jobrunner.process.logs import job_fields

TASK = {"task": "ship", "id": "1", "queue": "celery", "message": "{}"}


@pytest.mark.parametrize(
    ("redact", "payload", "is_task"),
    [
        (["message"], TASK, True),
        (["token", "message"], {**TASK, "args": []}, True),
        (["token"], TASK, False),
        *((["message"], {key: TASK[key] for key in TASK if key != lacking}, False) for lacking in TASK),
    ],
)
def test_view_and_engine_agree_on_what_is_a_celery_task(conn, redact, payload, is_task):
    job_id = enqueue(conn, make_kind(conn, "ship", redact=redact), payload)
    assert value(conn, "select is_celery_task from mdm.v_job where job_id = %s", job_id) is is_task
    assert value(conn, "select mdm._is_celery_task(%s, %s)", redact, Jsonb(payload)) is is_task
    assert value(conn, "select 'ship' in (select job_kind from mdm._celery_kinds())") is ("message" in redact)


@pytest.mark.parametrize(("earlier_by", "has_due_time"), [("0", False), ("1 microsecond", True)])
def test_only_the_waiting_time_is_no_due_time(conn, earlier_by, has_due_time):
    job_id = enqueue(conn)
    with conn.transaction(force_rollback=True):
        conn.execute("update mdm.aa_job set available_at = mdm._waiting_time() - %s::interval", (earlier_by,))
        assert value(conn, "select has_due_time from mdm.v_job where job_id = %s", job_id) is has_due_time


@pytest.mark.parametrize(
    ("kind", "payload", "name"),
    [
        ("django.mail", {"django_task": "shop.greet", "task": "other"}, "shop.greet"),
        ("celery:mail", TASK, "ship"),
        ("celery:mail", {"task": "x" * 400}, "x" * 300),
        ("django.mail", {}, None),
        ("ship", {**TASK, "django_task": "an argument"}, None),
    ],
)
def test_view_engine_and_log_agree_on_the_name_of_a_task(conn, kind, payload, name):
    job_id = enqueue(conn, make_kind(conn, kind), payload)
    assert value(conn, "select task from mdm.v_job where job_id = %s", job_id) == name
    assert value(conn, "select mdm._task_name(%s, %s)", kind, Jsonb(payload)) == name
    row = ClaimedRow._make([None] * len(ClaimedRow._fields))._replace(job_kind=kind, payload=json.dumps(payload))
    assert job_fields(row).get("task") == name
