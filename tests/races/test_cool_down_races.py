"""Starting a cool-down beside other workers, deployments and maintenance."""

from datetime import timedelta

import pytest

from factories.jobs import call, claim, cool_down, cool_down_key, enqueue, enqueue_many, ids, make_kind, value

HOURS_LEFT = "select round(date_part('epoch', ends_at - now()) / 3600) from mdm.v_job_cool_down"
HOUR = timedelta(hours=1)


@pytest.fixture
def jobs(conn):
    make_kind(conn, "sync")
    enqueue_many(conn, "sync", 3)
    return claim(conn, "sync", limit=3)


def drop_old(conn):
    conn.execute("select mdm._drop_cool_downs(10)")


def leave_only_the_flag(conn, claimed):
    cool_down(conn, claimed)
    conn.execute("delete from mdm.aa_job_cool_down")


def test_longer_cool_down_wins_and_workers_do_not_wait_for_each_other(conn, jobs, other, no_wait):
    cool_down(conn, jobs[0])
    cool_down(other, jobs[1], delay=5 * HOUR)
    cool_down(no_wait, jobs[2], delay=HOUR)
    other.commit()
    assert value(conn, HOURS_LEFT) == 5


def test_two_first_cool_downs_of_a_kind_both_count(conn, jobs, overlap):
    overlap(lambda early: cool_down(early, jobs[0], delay=HOUR), lambda late: cool_down(late, jobs[1], delay=2 * HOUR))
    assert value(conn, HOURS_LEFT) == 2


def test_later_cool_down_does_not_wait_for_a_deployment(conn, jobs, other, no_wait):
    cool_down(conn, jobs[0])
    make_kind(other, "sync", max_attempts=9)
    cool_down(no_wait, jobs[1], delay=HOUR)
    assert value(conn, HOURS_LEFT) == 1


def test_operator_can_pause_and_cancel_while_a_first_cool_down_waits(conn, jobs, overlap):
    def start(late):
        with pytest.raises(Exception, match="lease lost"):
            cool_down(late, jobs[0])

    overlap(
        lambda early: call(early, "pause_kind", job_kind="sync"),
        start,
        before_commit=lambda early: call(early, "stop_job", job_id=jobs[0]["id"], reason="enough"),
    )
    assert value(conn, "select count(*) from mdm.v_job_cool_down") == 0


@pytest.mark.parametrize("maintenance_first", [True, False])
def test_maintenance_never_hides_a_new_cool_down(conn, jobs, overlap, maintenance_first):
    leave_only_the_flag(conn, jobs[0])
    steps = [drop_old, lambda worker: cool_down(worker, jobs[1], delay=HOUR)]
    overlap(*(steps if maintenance_first else reversed(steps)))
    assert value(conn, HOURS_LEFT) == 1


class TestLockKeys:
    @pytest.fixture
    def line(self, conn):
        make_kind(conn, "sync", max_running_per_lock_key=9, max_rate_per_lock_key="1/h", burst_per_lock_key=2)
        return [enqueue(conn, "sync", lock_key="shop") for _ in range(5)]

    def test_two_claims_cannot_take_the_same_tokens(self, conn, line, other, no_wait):
        first = claim(other, "sync")
        assert claim(no_wait, "sync", limit=9) == []
        other.commit()
        assert ids(first + claim(no_wait, "sync", limit=9)) == line[:2]

    def test_refund_waits_for_a_claim_of_its_key(self, conn, line, overlap):
        """Without the key's lock, the refund would replace the balance from before that claim."""
        [first] = claim(conn, "sync")
        overlap(
            lambda early: claim(early, "sync"),
            lambda late: call(late, "release_unstarted_jobs", job_ids=[first["id"]], lease_nos=[first["lease_no"]]),
        )
        assert len(claim(conn, "sync", limit=9)) == 1

    def test_maintenance_keeps_the_flag_for_a_cool_down_that_is_not_committed(self, conn, line, other, no_wait):
        first, second = claim(conn, "sync", limit=2)
        make_kind(conn, "sync", max_rate_per_lock_key=None)
        leave_only_the_flag(conn, first)
        cool_down_key(other, second, delay=HOUR)
        drop_old(no_wait)
        other.commit()
        drop_old(no_wait)
        assert claim(conn, "sync") == []
