"""Maintenance reads dead jobs in batches, and still settles each of them. Scans stand for all kinds here."""

import pytest

from factories.attachments import attach, attachment
from factories.entities import make_type
from factories.jobs import call, claim_one, enqueue, fail, make_tenant, value
from installed import bind_to_tenant

HISTORY = """
    insert into mdm.aa_job (tenant_id, job_kind, priority, max_attempts, status, completed_at)
    select %s, 'virus_scan', 50, 8, 'failed', clock_timestamp() - %s::interval - n * %s::interval
    from generate_series(1, %s) n
"""


def add_history(conn, tenant, jobs, age="2 days", step="1 ms"):
    conn.execute(HISTORY, (tenant, age, step, jobs))


def settle(conn):
    return value(conn, "select mdm.settle_scans()")


def state(conn, attachment_id):
    return attachment(conn, attachment_id)["virus_scan_status"]


def die(conn):
    claimed = claim_one(conn, "virus_scan")
    fail(conn, claimed, retryable=False)
    return claimed["id"]


def let_pass(conn, interval):
    """Move the deaths and the positions into the past."""
    conn.execute("update mdm.aa_job set completed_at = completed_at - %s::interval", (interval,))
    conn.execute(
        """update mdm.aa_cleanup_position
           set resume_at = (select jsonb_object_agg(key, value::timestamptz - %s::interval)
             from jsonb_each_text(resume_at))""",
        (interval,),
    )


@pytest.fixture
def history(conn, tenant):
    """Dead jobs that maintenance has read. Its lap is under way, and needs seven more rounds."""
    add_history(conn, tenant, 950)
    assert [settle(conn), settle(conn)] == [500, 0]


@pytest.mark.parametrize("step", ["1 ms", "0 ms"])
def test_one_run_settles_a_job_between_thousands_that_left_nothing(conn, tenant, step):
    add_history(conn, tenant, 1100, step=step)
    attachment_id = attach(conn, tenant, "a.txt", 3)
    die(conn)
    add_history(conn, tenant, 600, "0 s", "0 s")
    conn.execute("call mdm.cleanup_jobs()")
    assert state(conn, attachment_id) == "failed"


def test_round_with_a_large_limit_says_that_dead_jobs_are_left(conn, tenant):
    add_history(conn, tenant, 600)
    assert [value(conn, "select mdm.cleanup_step(10000)") for _ in range(2)] == [True, False]


def test_job_that_dies_again_after_a_replay_is_settled_again(conn, tenant, history):
    attachment_id = attach(conn, tenant, "a.txt", 3)
    job_id = die(conn)
    assert settle(conn) == 1
    call(conn, "replay_job", job_id=job_id)
    conn.execute("update mdm.ddm_attachment set virus_scan_status = 'pending'")
    conn.execute("delete from mdm.aa_job where status = 'pending' and id <> %s", (job_id,))
    assert settle(conn) == 0
    assert die(conn) == job_id
    assert settle(conn) == 1
    assert state(conn, attachment_id) == "failed"


@pytest.mark.parametrize(("late", "rounds"), [([], 8), (["1 minute"], 1), (["1 minute", "1 hour"], 1)])
def test_death_that_commits_late_is_settled(conn, connect, tenant, history, late, rounds):
    attachment_id = attach(conn, tenant, "a.txt", 3)
    slow = connect(autocommit=False)
    die(slow)
    assert settle(conn) == 0
    slow.commit()
    for interval in late:
        let_pass(conn, interval)
        if interval != late[-1]:
            slow.execute("select from mdm.ddm_attachment for update")
            assert settle(conn) == 0
            slow.commit()
    assert sum(settle(conn) for _ in range(rounds)) == 1
    assert state(conn, attachment_id) == "failed"


def test_discard_settles_a_job_that_maintenance_has_passed(conn, tenant, history):
    attachment_id = attach(conn, tenant, "a.txt", 3)
    die(conn)
    second = enqueue(conn, "virus_scan", {"attachment_id": str(attachment_id).upper()}, tenant_id=tenant)
    assert settle(conn) == 0
    call(conn, "discard_job", job_id=second)
    assert state(conn, attachment_id) == "failed"


def test_deaths_are_found_after_the_clock_was_set_back(conn, tenant, history):
    let_pass(conn, "-1 day")
    settle(conn)
    attach(conn, tenant, "a.txt", 3)
    die(conn)
    assert settle(conn) == 1


def test_session_neither_waits_nor_spins_while_another_holds_the_position(conn, connect, tenant, history):
    add_history(conn, tenant, 600, "0 s", "0 s")
    other = connect(autocommit=False)
    assert settle(other) == 500
    conn.execute("set lock_timeout = '1s'")
    assert settle(conn) == 0
    other.rollback()
    assert settle(conn) == 500


def test_bound_login_does_not_move_the_position_of_others(conn, connect, tenant, history):
    other = make_tenant(conn, "other")
    ours, theirs = attach(conn, tenant, "a.txt", 3), attach(conn, other, "b.txt", 3)
    die(conn)
    die(conn)
    bind_to_tenant(conn, "test_mdm_worker", other)
    worker = connect(role="mdm_worker")
    assert [settle(worker), settle(worker)] == [1, 0]
    assert (state(conn, ours), state(conn, theirs)) == ("pending", "failed")
    assert settle(conn) == 1


def test_builds_are_settled_anywhere_in_a_large_registry(conn):
    """A dead job leads to its attribute at once. A discarded one is found by the lap."""
    type_id = make_type(conn, "thing")
    insert = "insert into mdm.ddm_entity_type_attribute (entity_type_id, attribute_key, index_status) select %s, "
    conn.execute(insert + "'a' || n, 'none' from generate_series(1, 2500) n", (type_id,))
    conn.execute(insert + "unnest('{dead,discarded}'::text[]), 'building'", (type_id,))
    call(
        conn, "stop_job", job_id=enqueue(conn, "index_sync", {"entity_type_id": str(type_id), "attribute_key": "dead"})
    )
    assert [value(conn, "select mdm.settle_index_status()") for _ in range(4)] == [1, 0, 1, 0]


def test_state_of_every_deleted_import_is_removed_in_batches(conn):
    conn.execute("insert into mdm.aa_import_state (import_id) select gen_random_uuid() from generate_series(1, 150)")
    left = []
    for _ in range(2):
        call(conn, "settle_imports")
        left.append(value(conn, "select count(*) from mdm.aa_import_state"))
    assert left == [49, 0]
