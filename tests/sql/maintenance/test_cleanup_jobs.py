"""cleanup_jobs: recovery, retention and compaction in committed batches, each part on its own."""

from collections.abc import Callable
from typing import LiteralString

import psycopg
import pytest

from factories.jobs import Connection, age, claim_one, finish, make_job, make_kind, status, statuses, value

LOCK: LiteralString = "select from mdm.aa_job_kind where job_kind = 'cleanup_jobs' for no key update"


def make_work(conn: Connection) -> tuple[int, int]:
    """Make one stale job, one job beyond its retention and one old event."""
    stale, old = make_job(conn, "running")["id"], make_job(conn, "done")["id"]
    age(conn, stale)
    conn.execute("update mdm.aa_job set completed_at = '2020-01-01' where id = %s", (old,))
    conn.execute("insert into mdm.aa_outbox_event (event_type, dispatched_at) values ('x', '2020-01-01')")
    return stale, old


def done(conn: Connection, work: tuple[int, int]) -> tuple[str, str, int]:
    return status(conn, work[0]), status(conn, work[1]), value(conn, "select count(*) from mdm.aa_outbox_event")


@pytest.mark.parametrize("role", [None, "mdm_worker", "mdm_admin"])
def test_cleanup_does_all_three_parts(conn: Connection, connect: Callable[..., Connection], role: str | None) -> None:
    work = make_work(conn)
    connect(role=role).execute("call mdm.cleanup_jobs()")
    assert done(conn, work) == ("pending", "gone", 0)


def test_cleanup_twice_changes_nothing_more(conn: Connection) -> None:
    work = make_work(conn)
    conn.execute("call mdm.cleanup_jobs()")
    conn.execute("call mdm.cleanup_jobs(null)")
    assert done(conn, work) == ("pending", "gone", 0)


def test_cleanup_skips_its_work_while_another_cleanup_runs(
    conn: Connection, connect: Callable[..., Connection]
) -> None:
    work = make_work(conn)
    other = connect(autocommit=False)
    other.execute(LOCK)
    conn.execute("set statement_timeout = '60s'")
    conn.execute("call mdm.cleanup_jobs()")
    assert done(conn, work) == ("running", "done", 1)
    other.rollback()
    conn.execute("call mdm.cleanup_jobs()")
    assert done(conn, work) == ("pending", "gone", 0)


def test_cleanup_ends_after_its_budget(conn: Connection) -> None:
    conn.execute("select mdm.enqueue_job('reindex') from generate_series(1, 700)")
    conn.execute("select from mdm.claim_job('w', '{reindex}', p_limit => 10000)")
    conn.execute("update mdm.aa_job set claimed_at = '2020-01-01'")
    conn.execute("call mdm.cleanup_jobs('0')")
    assert statuses(conn) == {"pending": 500, "running": 200}  # one batch


@pytest.mark.slow
def test_cleanup_works_off_more_than_one_batch(conn: Connection) -> None:
    conn.execute("select mdm.enqueue_job('reindex') from generate_series(1, 2500)")
    conn.execute("update mdm.aa_job set status = 'done', completed_at = '2020-01-01'")
    conn.execute("select mdm.enqueue_job('reindex') from generate_series(1, 1100)")
    conn.execute("select from mdm.claim_job('w', '{reindex}', p_limit => 10000)")
    conn.execute("update mdm.aa_job set claimed_at = '2020-01-01' where status = 'running'")
    conn.execute("call mdm.cleanup_jobs()")
    assert conn.execute("select status::text, count(*) from mdm.aa_job group by 1").fetchall() == [("pending", 1100)]


def test_failing_cleanup_part_does_not_stop_the_others(fresh_dsn: str, connect: Callable[..., Connection]) -> None:
    conn = connect(dsn=fresh_dsn)
    work = make_work(conn)
    dead = make_job(conn, "dlq")["id"]
    make_kind(conn, "reindex", retention_dlq="0")
    conn.execute("alter table mdm.aa_audit_log add check (action <> 'job_discard')")
    warnings: list[str] = []
    conn.add_notice_handler(lambda notice: warnings.append(notice.message_primary or ""))
    conn.execute("call mdm.cleanup_jobs()")
    assert [text.split(":")[0] for text in warnings] == ["jobs of kind reindex cannot be purged"]
    assert done(conn, work) == ("pending", "gone", 0)
    assert status(conn, dead) == "dlq"


@pytest.mark.new_sessions
def test_cleanup_leaves_the_session_as_it_was(conn: Connection) -> None:
    conn.execute("set synchronous_commit = on")
    conn.execute("call mdm.cleanup_jobs()")
    assert conn.execute("show synchronous_commit").fetchone() == ("on",)


def test_cleanup_commits_and_so_refuses_a_transaction(connect: Callable[..., Connection]) -> None:
    with pytest.raises(psycopg.Error) as raised:
        connect(autocommit=False).execute("call mdm.cleanup_jobs()")
    assert raised.value.sqlstate == "2D000"


def test_cleanup_closes_a_batch_before_it_purges_the_members(conn: Connection) -> None:
    make_kind(conn, "reindex", retention_done="0s")
    conn.execute("""select mdm.enqueue_batch('[{"job_kind": "reindex"}]', '{"job_kind": "reindex"}')""")
    finish(conn, claim_one(conn))
    conn.execute("call mdm.cleanup_jobs()")
    assert claim_one(conn)["payload"]["batch"]["done"] == 1
