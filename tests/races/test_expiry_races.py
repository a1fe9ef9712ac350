"""Claims, maintenance and producers that meet the same expired jobs."""

from functools import partial
from threading import Barrier

from psycopg.types.json import Jsonb

from factories.jobs import call, claim, claim_one, enqueue, fail, finish, ids, make_kind, statuses, value, violations
from sessions import DEADLINE_SECONDS, background, result, results, wait_until_blocked

KIND, REACTION = "perishable", "perished"


def test_each_job_expires_once_or_runs_once(conn, session):
    make_kind(conn, KIND, expires_after="1h", on_death=REACTION)
    make_kind(conn, REACTION)
    late = [{"available_at": "2h ago"}, {"available_at": "5m ago", "expires_after": "1m"}]
    in_time = [{"available_at": "5m ago"}, {"available_at": "2h ago", "expires_after": "3h"}]
    jobs = [{"job_kind": KIND, **each} for each in (late + in_time) * 100]
    made = [row["job_id"] for row in call(conn, "enqueue_jobs", jobs=Jsonb(jobs))]
    start = Barrier(4, timeout=DEADLINE_SECONDS)

    def work(worker):
        start.wait()
        taken = []
        while batch := claim(worker, KIND, limit=7):
            taken += ids(batch)
        return taken

    def maintain(worker):
        start.wait()
        while call(worker, "expire_jobs", limit=5)[0]["has_more"]:
            pass
        return []

    calls = [partial(each, session(may_wait=False)) for each in (work, work, maintain, maintain)]
    taken = [job_id for batch in results(calls) for job_id in batch]
    assert sorted(taken) == sorted(made[2::4] + made[3::4])
    assert statuses(conn) == {"failed": 200, "running": 200, "pending": 200}
    assert value(conn, "select count(distinct payload #> '{dead,id}') from mdm.aa_job") == 200
    assert violations(conn) == {}


def test_replay_drops_a_reaction_that_is_just_being_refused_again(conn, session):
    make_kind(conn, "alarm", tenant_required=True)
    make_kind(conn, "reindex", on_death="alarm")
    job_id = enqueue(conn)
    fail(conn, claim_one(conn), retryable=False)
    maintenance, admin = session(autocommit=False), session()
    call(maintenance, "expire_jobs")
    replayed = background(call, admin, "replay_job", job_id=job_id)
    wait_until_blocked(conn, admin, replayed)
    maintenance.commit()
    result(replayed)
    make_kind(conn, "alarm", tenant_required=False)
    call(conn, "expire_jobs")
    assert claim(conn, "alarm") == []


def enqueue_once(conn, **options):
    return enqueue(conn, KIND, idempotency_key="k", on_conflict="ignore_while_unfinished", **options)


def test_producers_replace_an_expired_job_once(conn, overlap):
    make_kind(conn, REACTION)
    make_kind(conn, KIND, expires_after="1h", on_death=REACTION)
    expired = enqueue_once(conn, available_at=value(conn, "select now() - interval '2 hours'"))
    assert overlap(enqueue_once, enqueue_once) != expired
    assert statuses(conn) == {"failed": 1, "pending": 2}, "its successor, and one reaction"


def test_producer_does_not_cancel_or_lock_a_job_that_was_claimed_just_in_time(conn, session, other, no_wait):
    make_kind(conn, KIND, expires_after="1h")
    job_id = enqueue_once(conn, available_at=value(conn, "select now() - interval '30 minutes'"))
    claiming = session()
    with claiming.transaction():
        claimed = claim_one(claiming, KIND)
        conn.execute("insert into mdm.aa_job_expiry (job_id, expires_after) values (%s, '1 minute')", [job_id])
        waiting = background(enqueue_once, other)
        wait_until_blocked(conn, other, waiting)
    assert result(waiting) == job_id
    finish(no_wait, claimed)
    assert statuses(conn) == {"done": 1}


def test_claim_does_not_start_a_job_that_it_has_chosen_and_then_cancelled(conn, session, other):
    """The claim waits to audit an expired job. Meanwhile the other job of its batch expires too."""
    make_kind(conn, KIND, expires_after="1h")
    for minutes in (120, 30):
        enqueue(conn, KIND, available_at=value(conn, "select now() - %s * interval '1 minute'", minutes))
    other.execute("lock table mdm.aa_audit_log in share mode")
    claiming = session()
    claimed = background(claim, claiming, KIND, limit=2)
    wait_until_blocked(conn, claiming, claimed)
    make_kind(other, KIND, expires_after="1 minute")
    other.commit()
    assert result(claimed) == []
    assert statuses(conn) == {"failed": 2}
    assert violations(conn) == {}
