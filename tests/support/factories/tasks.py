"""Jobs with the payloads of Django's and Celery's tasks."""

from typing import Any

from factories.jobs import Connection, claim_one, enqueue, fail, make_kind

SHARED_KINDS = ("django.default", "celery:mail")


def enqueue_task(conn: Connection, kind: str, name: str, **kwargs: Any) -> int:
    call = {"args": [], "kwargs": kwargs}
    if kind.startswith("django."):
        return enqueue(conn, make_kind(conn, kind), {"django_task": name, "backend": "default", **call})
    payload = {"task": name, "id": "1", "queue": "mail", "message": "{}", **call}
    return enqueue(conn, make_kind(conn, kind, redact=["message"]), payload)


def dead_task(conn: Connection, kind: str, name: str, **kwargs: Any) -> int:
    job_id = enqueue_task(conn, kind, name, **kwargs)
    fail(conn, claim_one(conn, kind), "no such page", retryable=False)
    return job_id
