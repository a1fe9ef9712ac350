"""With on_conflict="update", the newest request's work comes last."""

from factories.jobs import enqueue, make_kind, statuses, value
from runnerkit import drain, eventually


def test_drain_runs_the_successor_after_the_older_job(conn, dsn, connect):
    producer = connect()
    request = {"idempotency_key": "article-1", "on_conflict": "update"}
    enqueue(conn, make_kind(conn, "price"), {"price": 10}, **request)
    written = []

    def set_price(job, ctx):
        if job.payload["price"] == 10:
            enqueue(producer, "price", {"price": 12}, **request)
            eventually(lambda: written or value(producer, "select mdm.count_jobs('price', 'waiting')"))
        written.append(job.payload["price"])

    drain(dsn, {"price": set_price}, concurrency=4)
    assert written == [10, 12]
    assert statuses(conn) == {"done": 2}
