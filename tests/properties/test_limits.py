"""Jobs with lock keys and limits, in any order of steps: no limit is exceeded, nobody overtakes or sleeps for ever."""

import os
from datetime import timedelta
from typing import Any

import psycopg
import pytest
from hypothesis import HealthCheck, Phase, settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    initialize,
    invariant,
    precondition,
    rule,
    run_state_machine_as_test,
)

from factories.jobs import (
    Connection,
    Row,
    age,
    call,
    claim,
    enqueue,
    fail,
    finish,
    ids,
    make_kind,
    recover,
    release,
    rows,
    violations,
)
from factories.limits import BLOCKER, pass_time

KINDS = ("limited", "limited_too")
LIMITS = ("max_running", "max_running_per_tenant")
RATES = ("max_rate", "max_rate_per_tenant", "max_rate_per_lock_key")
TENANTS = ("00000000-0000-0000-0000-00000000000a", None)
# The jobs that may start on their lock keys: none of those that would then run allows fewer.
FIRST = f"""
    select id
    from (
      select id, status, count(*) over so_far <= min(max_running_per_lock_key) over so_far as fits
      from (select j.*, ({BLOCKER}) as blocker from mdm.aa_job j) j
      join (select job_kind, max_running_per_lock_key from mdm.aa_job_kind) k using (job_kind)
      where lock_key is not null and (status = 'running' or status = 'pending'
        and coalesce(due_at, available_at) <= clock_timestamp() and job_kind = any(%s) and (id > blocker) is not true)
      window so_far as (
        partition by lock_key, tenant_id
        order by status = 'pending', case when blocker is not null then id end,
          priority, coalesce(due_at, available_at), id)) line
    where status = 'pending' and fits
"""

kinds = st.sampled_from(KINDS)
tenants = st.sampled_from(TENANTS)
keys = st.sampled_from([None, "a", "a", "b"])
places = st.integers(0, 10**6)


class Limited(RuleBasedStateMachine):
    """One session; the races are in tests/races."""

    def __init__(self, conn: Connection) -> None:
        super().__init__()
        self.conn = conn
        self.running: list[Row] = []
        self.rates: set[tuple[str, str]] = set()  # the kinds and settings that allow one job per hour
        self.used: set[tuple[str, str, Any]] = set()  # the buckets whose token has been taken in this hour

    @initialize(strict=st.sampled_from([(), KINDS[:1], KINDS]))
    def start(self, strict: tuple[str, ...]) -> None:
        self.conn.execute("delete from mdm.aa_job; delete from mdm.aa_job_step; delete from mdm.aa_audit_log")
        self.conn.execute("delete from mdm.aa_job_bucket")
        for kind in KINDS:
            make_kind(self.conn, kind, **dict.fromkeys(RATES))
            make_kind(self.conn, kind, max_running=None, max_running_per_tenant=None, max_attempts=3)
            self.order(kind, kind in strict)

    @rule(kind=kinds, tenant=tenants, key=keys, priority=st.sampled_from([1, 1, 2]), n=st.integers(1, 4))
    def enqueue(self, kind: str, tenant: str | None, key: str | None, priority: int, n: int) -> None:
        for _ in range(n):
            enqueue(self.conn, kind, tenant_id=tenant, lock_key=key, priority=priority)

    @rule(kind=kinds, tenant=tenants, key=keys, later=st.sampled_from([None, "2100-01-01Z"]))
    def update(self, kind: str, tenant: str | None, key: str | None, later: str | None) -> None:
        given = {"tenant_id": tenant, "lock_key": key, "available_at": later}
        enqueue(self.conn, kind, idempotency_key="k", on_conflict="update", **given)

    @rule(asked=st.sampled_from([KINDS, KINDS[:1], KINDS[1:]]), limit=st.sampled_from([1, 2, 100]))
    def claim(self, asked: tuple[str, ...], limit: int) -> None:
        first = set(ids(rows(self.conn, FIRST, list(asked))))
        claimed = claim(self.conn, *asked, limit=limit)
        assert {row["id"] for row in claimed if row["lock_key"] is not None} <= first
        self.take_tokens(claimed)
        self.running += claimed

    @precondition(lambda self: self.running)
    @rule(place=places, how=st.sampled_from(["finish", "fail", "again", "die", "release", "stop", "crash"]))
    def end(self, place: int, how: str) -> None:
        claimed = self.running.pop(place % len(self.running))
        if how == "finish":
            finish(self.conn, claimed)
        elif how == "release":
            release(self.conn, claimed)
        elif how == "stop":
            call(self.conn, "stop_job", job_id=claimed["id"])
        elif how == "crash":
            age(self.conn, claimed["id"])
            recover(self.conn)
        else:
            after = timedelta(0) if how == "again" else timedelta(hours=1)
            fail(self.conn, claimed, retryable=how != "die", retry_after=after)

    @rule(limit=st.sampled_from([1, 2, 100]))
    def claim_and_return_unstarted(self, limit: int) -> None:
        """It takes no token, so the same hour may see another claim."""
        used = set(self.used)
        claimed = claim(self.conn, *KINDS, limit=limit)
        self.take_tokens(claimed)
        call(self.conn, "release_unstarted_jobs", job_ids=ids(claimed), lease_nos=[row["lease_no"] for row in claimed])
        self.used = used

    @rule(kind=kinds, later_kind=kinds, key=st.sampled_from("abc"), how=st.sampled_from(["fail", "die", "crash"]))
    def try_to_overtake(self, kind: str, later_kind: str, key: str, how: str) -> None:
        """Chance alone seldom puts these steps in a row."""
        self.enqueue(kind, None, key, priority=2, n=1)
        self.claim(KINDS, limit=100)
        self.enqueue(later_kind, None, key, priority=1, n=1)
        if self.running:
            self.end(-1, how)
        self.claim(KINDS, limit=100)

    @precondition(lambda self: self.running)
    @rule(count=st.integers(1, 5), fails=st.booleans())
    def end_many(self, count: int, fails: bool) -> None:
        batch, self.running = self.running[:count], self.running[count:]
        leases = {"job_ids": ids(batch), "lease_nos": [row["lease_no"] for row in batch]}
        if fails:
            call(self.conn, "fail_jobs", **leases, errors=None)
        else:
            call(self.conn, "finish_jobs", **leases)

    @rule(place=places, act=st.sampled_from(["stop_job", "discard_job", "replay_job"]))
    def administrate(self, place: int, act: str) -> None:
        states = ["dlq", "failed"] if act == "replay_job" else ["pending", "dlq"]
        found = ids(rows(self.conn, "select id from mdm.aa_job where status::text = any(%s) order by id", states))
        if found:
            try:
                call(self.conn, act, job_id=found[place % len(found)])
            except psycopg.Error as error:
                if error.sqlstate != "MJ004":  # superseded by a newer job of its idempotency key
                    raise

    @rule(kind=kinds, setting=st.sampled_from(LIMITS), n=st.sampled_from([None, 1, 2]))
    def limit(self, kind: str, setting: str, n: int | None) -> None:
        make_kind(self.conn, kind, **{setting: n})

    @rule(kind=kinds, strict=st.booleans())
    def order(self, kind: str, strict: bool) -> None:
        make_kind(self.conn, kind, strict_order=strict, max_running_per_lock_key=1)

    @rule(kind=kinds, n=st.sampled_from([2, 3]))
    def share_keys(self, kind: str, n: int) -> None:
        make_kind(self.conn, kind, strict_order=False, max_running_per_lock_key=n)

    @rule(kind=kinds, setting=st.sampled_from(RATES), rate=st.sampled_from([None, "1/h", "1/h"]))
    def rate(self, kind: str, setting: str, rate: str | None) -> None:
        make_kind(self.conn, kind, **{setting: rate})
        (self.rates.add if rate else self.rates.discard)((kind, setting))

    @rule()
    def pass_an_hour(self) -> None:
        pass_time(self.conn, 3601)
        self.used.clear()

    def take_tokens(self, claimed: list[Row]) -> None:
        for row in claimed:
            owners = dict(zip(RATES, (None, row["tenant_id"], (row["tenant_id"], row["lock_key"])), strict=True))
            if row["lock_key"] is None:
                del owners["max_rate_per_lock_key"]
            for setting, owner in owners.items():
                if (row["job_kind"], setting) in self.rates:
                    assert (row["job_kind"], setting, owner) not in self.used
                    self.used.add((row["job_kind"], setting, owner))

    def claim_next_hour(self) -> list[Row]:
        self.pass_an_hour()
        claimed = claim(self.conn, *KINDS, limit=100)
        self.take_tokens(claimed)
        return claimed

    @invariant()
    def no_invariant_is_violated(self) -> None:
        assert violations(self.conn) == {}

    def teardown(self) -> None:
        """Everybody runs in the end, once the dead jobs are replayed."""
        call(self.conn, "replay_jobs", filter={"all": True}, dry_run=False)
        self.conn.execute("update mdm.aa_job set available_at = now() where status = 'pending' and due_at is null")
        batch = self.running
        while batch:
            for claimed in batch:
                finish(self.conn, claimed)
            batch = self.claim_next_hour()
        while batch := self.claim_next_hour():
            for claimed in batch:
                finish(self.conn, claimed)
        assert rows(self.conn, "select id, limited_by from mdm.aa_job where status in ('pending', 'running')") == []


@pytest.mark.slow
def test_limits_hold_in_any_order_of_steps(conn: Connection) -> None:
    conn.execute("insert into mdm.aa_tenant (id) values (%s)", (TENANTS[0],))
    long = os.environ.get("HYPOTHESIS_PROFILE") == "long"
    options: dict[str, Any] = {"suppress_health_check": list(HealthCheck), "deadline": None}
    run_state_machine_as_test(
        lambda: Limited(conn),
        settings=settings(
            max_examples=2000 if long else 25,
            stateful_step_count=40,
            phases=list(Phase) if long else [Phase.explicit, Phase.reuse, Phase.generate],
            **options,
        ),
    )
