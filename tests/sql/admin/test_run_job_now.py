"""run_job_now ends a delay, and bypasses nothing else."""

from factories.jobs import Connection, audit, claim, claim_one, enqueue, fail, refused, value, violations


def run_now(conn: Connection, job_id: int) -> str:
    return str(value(conn, "select mdm.run_job_now(%s, 'urgent')", job_id))


def test_a_delay_and_a_backoff_end_at_once(conn: Connection) -> None:
    job_id = enqueue(conn, available_at="2100-01-01Z")
    assert [run_now(conn, job_id), run_now(conn, job_id)] == ["due", "already_due"]
    assert audit(conn, job_id)[-1]["payload"]["reason"] == "urgent"
    fail(conn, claim_one(conn))
    assert run_now(conn, job_id) == "due"
    assert claim_one(conn)["attempts"] == 2
    with refused("MJ004", match="is running"):
        run_now(conn, job_id)


def test_a_lock_key_still_applies(conn: Connection) -> None:
    enqueue(conn, lock_key="a")
    waiting = enqueue(conn, lock_key="a", available_at="2100-01-01Z")
    claim_one(conn)
    assert (run_now(conn, waiting), claim(conn)) == ("due", [])
    assert (run_now(conn, waiting), violations(conn)) == ("already_due", {})


def test_a_batch_callback_is_refused(conn: Connection) -> None:
    callback = value(conn, """select mdm.enqueue_batch('[{"job_kind": "reindex"}]', '{"job_kind": "reindex"}')""")
    with refused("MJ004", match="waiting for its batch"):
        run_now(conn, callback)
