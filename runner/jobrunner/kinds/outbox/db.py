"""The database calls of outbox_dispatch. They raise SQLSTATE MJ001 when the lease is lost."""

import json
from collections.abc import Mapping, Sequence
from math import inf
from typing import Any, NamedTuple
from uuid import UUID

import psycopg
from psycopg.rows import args_row, tuple_row
from psycopg.types.json import Jsonb

from jobrunner.model.job import Job


class Delivery(NamedTuple):
    """One event on its way to one endpoint; `body` is what is signed and posted."""

    event_id: int
    endpoint_id: UUID
    url: str
    secret: str
    webhook_id: str
    body: str
    headers: dict[str, str] | None
    error: str | None  # why it must not be posted


class Posted(NamedTuple):
    """What became of a delivery: the HTTP status (None = no answer) and the error (None = delivered).

    Neither: it was not posted.
    """

    event_id: int
    endpoint_id: UUID
    status: int | None
    error: str | None
    retry_after: float | None = None  # seconds

    @property
    def is_released(self) -> bool:
        """Whether it goes back without a post."""
        return self.status is None and self.error is None


class Room(NamedTuple):
    """How many deliveries to claim, and how many of them the job may hold for one endpoint."""

    limit: int = 0
    per_endpoint: int = 0
    quick: Mapping[str, int] = frozendict()  # the endpoints that may have more, as far as their rates allow


def claim_webhooks(conn: psycopg.Connection[Any], job: Job, room: Room) -> list[Delivery]:
    """Take due deliveries that no other job has."""
    # One statement saves a round trip. The claim refers to the setting only so that it runs second.
    cursor = conn.cursor(row_factory=args_row(Delivery)).execute(
        """select event_id, endpoint_id, url, secret, webhook_id, body, details -> 'headers', details ->> 'error'
           from set_config('mdm.webhook_quick_endpoints', %s::text, true) s
           cross join lateral mdm.claim_webhooks(%s, %s, case when s is not null then %s end, %s)""",
        (json.dumps(dict(room.quick)), job.id, job.lease_no, room.limit, room.per_endpoint),
    )
    return cursor.fetchall()


def report_cap(conn: psycopg.Connection[Any], wait_seconds: float) -> None:
    """Tell the other calls of this transaction that the process has a cap, and when that allows the next post."""
    conn.execute("select set_config('mdm.webhook_cap_seconds', %s, true)", (str(wait_seconds),))


def get_wait_seconds(conn: psycopg.Connection[Any]) -> float:
    """Return the time until the next token of a rate that this transaction's claim has found used up, or infinity."""
    [(seconds,)] = conn.cursor(row_factory=tuple_row).execute(
        "select current_setting('mdm.webhook_wait_seconds', true)"
    )
    return float(seconds or inf)


def record_webhooks(conn: psycopg.Connection[Any], job: Job, results: Sequence[Posted]) -> list[Posted]:
    """Record posts, so that they are never repeated. Return those whose endpoint another transaction has locked."""
    given = Jsonb([{**one._asdict(), "endpoint_id": str(one.endpoint_id)} for one in results])
    [(locked_endpoints,)] = conn.cursor(row_factory=tuple_row).execute(
        "select mdm.record_webhooks(%s, %s, %s) -> 'locked_endpoints'", (job.id, job.lease_no, given)
    )
    locked = set(map(UUID, locked_endpoints))
    return [one for one in results if one.endpoint_id in locked]


def enqueue_next_dispatch(conn: psycopg.Connection[Any], job: Job) -> None:
    """Enqueue the job that delivers what is due next, if anything is left."""
    conn.execute("select mdm.enqueue_next_dispatch(%s, %s)", (job.id, job.lease_no))
