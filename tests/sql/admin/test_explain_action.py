"""explain_action says what an action then does."""

import random
from collections import defaultdict

import pytest
from psycopg.types.json import Jsonb

from factories.dashboard import bind
from factories.jobs import (
    call,
    claim,
    claim_one,
    enqueue,
    fail,
    finish,
    make_job,
    make_kind,
    make_tenant,
    refused,
    rows,
    value,
    violations,
)
from factories.waits import CHILD, continue_job, open_wait, resolve, resume, start_parent, stop_for_repair, wait
from incli import run

KINDS = {
    "plain": {},
    "reacts": {"on_death": "undo"},
    "always": {"on_death": "undo", "react_to_cancel": True},
    "refused": {"on_death": "missing", "react_to_cancel": True},
}
STATES = {"stop": ("pending", "running", "dlq"), "discard": ("pending", "dlq", "failed"), "replay": ("dlq", "failed")}
JOBS = "select id, status, tenant_id, claimed_by from mdm.aa_job where job_kind <> 'undo' order by id"
OPEN_ITEMS = """
    select i.job_id, i.wait_no, i.child_id
    from mdm.aa_job_wait_item i
    join mdm.aa_job_wait w using (job_id, wait_no)
    join mdm.aa_job j on j.id = i.job_id
    where w.state = 'open' and j.status = 'pending'"""
REACTED = "select (context ->> 'reaction_to')::bigint from mdm.aa_job where job_kind = 'undo' and id > %s"
REFUSED = "select job_id from mdm.aa_job_refused_reaction"
BEGUN = """
    select j.id
    from mdm.aa_job j
    join mdm.aa_job_kind k using (job_kind)
    where k.on_death = 'undo'
      and j.completed_at is null
      and (j.claimed_together is not null or j.id in (select job_id from mdm.aa_job_continuation))"""
ITEMS = "select job_id, wait_no, child_id from mdm.aa_job_wait_item where child_id is not null"
REPLAY_NOTES = ("created anew", "work undone", "parent dead", "callback dead", "members dead", "failure stays")


def explained(conn, action, *job_ids):
    found = defaultdict(list)
    for note in call(conn, "explain_action", action=action, job_ids=list(job_ids)):
        found[note["reason"]].append(note["job_id"])
    return {reason: sorted(each) for reason, each in found.items()}


def column(conn, query, *parameters):
    return [row[0] for row in conn.execute(query, parameters)]


def grow(conn, chance, tenants):
    """Run jobs at random, until there are workflows and batches with members in every state."""

    def new(tenant):
        key = {"idempotency_key": f"key {chance.randrange(3)}"} if chance.random() < 0.15 else {}
        return {"job_kind": chance.choice([*KINDS]), "tenant_id": str(tenant), **key}

    for tenant in tenants:
        call(conn, "enqueue_jobs", jobs=Jsonb([new(tenant) for _ in range(4)]))
        members = [{"job_kind": kind, "tenant_id": str(tenant)} for kind in KINDS]
        call(conn, "enqueue_batch", jobs=Jsonb(members), then={"job_kind": "reacts", "tenant_id": str(tenant)})
    for turn in range(18):
        for job in claim(conn, *KINDS, limit=chance.choice([1, 6]) if turn > 3 else 6, worker_id=f"runner {turn}"):
            others = ["repair", "repair", "run", "run", "done", "die", "cancel", "continue"]
            fate = chance.choice(["wait"] * (20 if turn < 4 else 4) + others)
            if value(conn, "select status from mdm.aa_job where id = %s", job["id"]) != "running":
                continue
            if fate == "wait":
                children = [new(job["tenant_id"]) for _ in range(chance.randint(1, 3))]
                open_wait(conn, job, *children, name=str(turn), until=chance.choice(["all", "all", "first", "failure"]))
            elif fate == "repair":
                stop_for_repair(conn, claimed=job)
            elif fate == "done":
                finish(conn, job)
            elif fate == "die":
                fail(conn, job, retryable=False)
            elif fate == "cancel":
                call(conn, "stop_job", job_id=job["id"])
            elif fate == "continue":
                continue_job(conn, job)
        resolve(conn)


def observed(conn, action, job_ids, act):
    """Act, and return from the changes of the tables what explain_action should have said."""
    before = {job["id"]: job["status"] for job in rows(conn, JOBS)}
    last_id, items = value(conn, "select max(id) from mdm.aa_job"), rows(conn, OPEN_ITEMS)
    waiting, begun = set(column(conn, REFUSED)), set(column(conn, BEGUN))
    act()
    after = {job["id"]: job["status"] for job in rows(conn, JOBS)}
    changed = {job_id for job_id, status in before.items() if after.get(job_id) != status}
    ended = {job_id for job_id in changed if after.get(job_id) in (None, "failed", "dlq")}
    losers = {(item["job_id"], item["wait_no"]) for item in items if item["child_id"] in ended}
    found = {
        "child": changed.difference(job_ids),
        "death": ended if action == "recover" else (),
        "reaction": column(conn, REACTED, last_id),
        "reaction waits": set(column(conn, REFUSED)) - waiting,
        "reaction skipped": (ended & begun).difference(column(conn, REACTED, last_id), column(conn, REFUSED)),
        "parent": {job_id for job_id, wait_no in losers if wait_no} - ended,
        "batch": {job_id for job_id, wait_no in losers if not wait_no} - ended,
    }
    return {reason: sorted(each) for reason, each in found.items() if each}


def choose(chance, jobs, action):
    if action == "recover":
        runner = chance.choice([job["claimed_by"] for job in jobs if job["status"] == "running"] or ["none"])
        return runner, [job["id"] for job in jobs if (job["status"], job["claimed_by"]) == ("running", runner)]
    states = chance.choice([STATES[action], ["dlq"]])
    possible = [job["id"] for job in jobs if job["status"] in states]
    return states, sorted(chance.sample(possible, min(len(possible), chance.choice([1, 1, 4]))))


def perform(conn, action, how, job_ids):
    if action == "recover":
        call(conn, "recover_runner", worker_id=how)
    elif how == ["dlq"]:
        call(
            conn,
            f"{action}_jobs",
            filter={"job_ids": job_ids} | ({"status": "dlq"} if action == "stop" else {}),
            dry_run=False,
        )
    else:
        condition = "status::text = any (%s) and (%s <> 'replay' or mdm._is_replayable(j))"
        for job_id in job_ids:
            if value(conn, f"select count(*) from mdm.aa_job j where id = %s and {condition}", job_id, [*how], action):
                call(conn, f"{action}_job", job_id=job_id)


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.release) for seed in range(1, 12))])
@pytest.mark.slow
def test_preview_equals_what_the_action_does(conn, connect, seed):
    chance, tenants = random.Random(seed), [make_tenant(conn), make_tenant(conn)]
    make_kind(conn, "undo")
    for kind, settings in KINDS.items():
        make_kind(conn, kind, max_attempts=1, **settings)
    grow(conn, chance, tenants)
    bound = connect(role="mdm_admin")
    bind(conn, bound.info.user, tenants[0])
    jobs, seen = rows(conn, JOBS), set()
    for action in [*STATES, "recover"] * 25:
        how, job_ids = choose(chance, jobs, action)
        said = explained(conn, action, *job_ids)
        if action != "recover":
            own = [job["id"] for job in jobs if job["id"] in job_ids and job["tenant_id"] == tenants[0]]
            assert explained(bound, action, *job_ids) == explained(conn, action, *own)
        with conn.transaction(force_rollback=True):
            done = observed(conn, action, job_ids, lambda: perform(conn, action, how, job_ids))  # noqa: B023
        others = {"repair", "reaction lost", *REPLAY_NOTES}  # the next test has those of a replay
        assert {reason: said[reason] for reason in said.keys() - others} == done, (action, job_ids)
        seen |= done.keys()
    assert seen >= {"child", "reaction", "reaction waits", "reaction skipped", "parent", "batch"}
    assert violations(conn) == {}


def observed_replay(conn, job_ids):
    """Replay jobs, and return from the tables what explain_action should have said, and the children that are lost."""
    before, items = {job["id"]: job["status"] for job in rows(conn, JOBS)}, set(conn.execute(ITEMS))
    perform(conn, "replay", STATES["replay"], job_ids)
    after, kept = {job["id"]: job["status"] for job in rows(conn, JOBS)}, set(conn.execute(ITEMS))
    replayed = {job_id for job_id in before if after[job_id] != before[job_id]}
    dead = {job_id for job_id, status in after.items() if status in STATES["replay"]}
    reacted = set(column(conn, REACTED + " and status <> 'failed'", 0))
    latest = dict(conn.execute("select id, mdm._latest_job(id) from mdm.aa_job").fetchall())

    def above(job_id):
        found = {job_id}
        while more := {i for parent, _, child in items if child in found for i in (parent, latest[parent])} - found:
            found |= more
        return found

    found = {
        "created anew": {parent for parent, _, _ in items - kept},
        "work undone": {job_id for job_id in replayed if reacted & ({job_id} | (above(job_id) - replayed))},
        "parent dead": {child for parent, no, child in items if no and child in replayed and parent in dead},
        "callback dead": {child for parent, no, child in items if not no and child in replayed and parent in dead},
        "members dead": {parent for parent, no, child in items if not no and parent in replayed and child in dead},
    }
    return {reason: each for reason, each in found.items() if each}, {child for _, _, child in items - kept}


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.release) for seed in range(1, 6))])
@pytest.mark.slow
def test_preview_of_a_replay_follows_cancellations_discards_and_repairs(conn, seed):
    chance, seen = random.Random(seed), set()
    make_kind(conn, "undo")
    for kind, settings in KINDS.items():
        make_kind(conn, kind, max_attempts=1, **settings)
    grow(conn, chance, [make_tenant(conn), make_tenant(conn)])
    for _ in range(12):
        for action in STATES:
            perform(conn, action, *choose(chance, rows(conn, JOBS), action))
        resolve(conn)
        for job in claim(conn, *KINDS, limit=3):
            stop_for_repair(conn, claimed=job) if chance.random() < 0.5 else fail(conn, job, retryable=False)
        for job_id in column(conn, "select id from mdm.aa_job where job_kind = 'undo' and status = 'pending'")[::4]:
            call(conn, "stop_job", job_id=job_id)
        dead = [job["id"] for job in rows(conn, JOBS) if job["status"] in STATES["replay"]]
        for size in (1, 4, len(dead) // 2):
            job_ids = sorted(chance.sample(dead, min(size, len(dead))))
            notes = call(conn, "explain_action", action="replay", job_ids=job_ids)
            with conn.transaction(force_rollback=True):
                done, lost = observed_replay(conn, job_ids)
            said = {reason: {each["job_id"] for each in notes if each["reason"] == reason} for reason in REPLAY_NOTES}
            assert {reason: each for reason, each in said.items() if each and reason != "failure stays"} == done
            assert {child for each in notes for child in each["details"].get("child_ids", ())} == lost
            seen |= done.keys()
    assert seen >= {"created anew", "work undone", "parent dead"}
    assert violations(conn) == {}


def said(conn, action, *job_ids):
    return {each["reason"]: each["detail"] for each in call(conn, "explain_action", action=action, job_ids=[*job_ids])}


def test_replay_names_the_discarded_child_that_starts_again(conn):
    wait(conn, start_parent(conn), CHILD)
    child_id = stop_for_repair(conn)
    call(conn, "discard_job", job_id=child_id)
    parent, _ = resume(conn)
    fail(conn, parent, retryable=False)
    assert said(conn, "replay", parent["id"]) == {
        "created anew": f"child {child_id} no longer exists, and will be created anew without saved steps, so work that"
        " was done is done again"
    }
    call(conn, "replay_job", job_id=parent["id"])
    wait(conn, claim_one(conn, "parent"), CHILD)
    assert claim_one(conn)["id"] > child_id


def start_order(conn):
    """Return an order that waits for its shipment. If the order dies, it is refunded."""
    make_kind(conn, "order", on_death=make_kind(conn, "refund"))
    order = start_parent(conn, "order")
    wait(conn, order, {"job_kind": make_kind(conn, "ship")})
    return order["id"]


@pytest.mark.parametrize("has_continued", [False, True])
def test_replay_of_a_child_names_the_reaction_of_its_workflow(conn, dsn, has_continued):
    order_id, ship = start_order(conn), claim_one(conn, "ship")
    fail(conn, ship, retryable=False)
    order, _ = resume(conn, kind="order")
    if has_continued:
        order_id = continue_job(conn, order)
        order = claim_one(conn, "order")
    assert said(conn, "replay", ship["id"]) == {}
    fail(conn, order, retryable=False)
    finish(conn, claim_one(conn, "refund"))
    warning = f"on_death (refund) has already run for job {order_id}, which waited for it"
    assert said(conn, "replay", ship["id"])["work undone"].startswith(warning)
    for command in (["explain"], ["dlq", "show"], ["dlq", "replay"]):
        assert warning in "".join(run(dsn, *command, str(ship["id"]))[1:])
    notes = call(conn, "explain_action", action="replay", job_ids=[order_id, ship["id"]])
    assert [note["job_id"] for note in notes if note["reason"] == "work undone"] == [order_id]


def test_replay_of_siblings_reads_the_reactions_of_their_workflow_once(conn):
    make_kind(conn, "order", on_death=make_kind(conn, "refund"))
    order = start_parent(conn, "order")
    wait(conn, order, *[CHILD] * 5)
    children = claim(conn, limit=5)
    for child in children:
        fail(conn, child, retryable=False)
    child_ids = sorted(child["id"] for child in children)
    fail(conn, resume(conn, kind="order")[0], retryable=False)
    calls = "select coalesce(pg_stat_get_xact_function_calls('mdm._past_reactions'::regproc), 0)"
    with conn.transaction():
        conn.execute("set local track_functions = 'pl'")
        before = value(conn, calls)
        notes = call(conn, "explain_replay", job_ids=child_ids)
        assert value(conn, calls) - before == len(child_ids) + 1
    undone = [(note["job_id"], note["details"]["ancestor_id"]) for note in notes if note["reason"] == "work undone"]
    assert undone == [(child_id, order["id"]) for child_id in child_ids]


def test_cancelling_a_workflow_names_the_reaction_that_cancelling_its_child_would_not_skip(conn, dsn):
    order_id, ship_id = start_order(conn), stop_for_repair(conn, "ship")
    for action in ("stop", "discard"):
        warning = said(conn, action, order_id)["reaction skipped"]
        assert warning.startswith("on_death (refund) will not run")
        assert f"if you cancel only job {ship_id}" in warning
    assert warning in run(dsn, "cancel", str(order_id))[2]
    assert said(conn, "stop", enqueue(conn, "order", available_at="2100-01-01Z")) == {}
    assert "and run on_death (refund)" in said(conn, "stop", ship_id)["parent"]
    call(conn, "stop_job", job_id=ship_id)
    fail(conn, resume(conn, kind="order")[0], retryable=False)
    finish(conn, claim_one(conn, "refund"))
    call(conn, "replay_job", job_id=order_id)
    wait(conn, claim_one(conn, "order"), {"job_kind": "ship"})
    assert "and run on_death (refund) again (it has already run)" in said(conn, "stop", ship_id)["parent"]


def test_reaction_is_remembered_after_a_replay_and_a_second_stop(conn):
    job_id = enqueue(conn, make_kind(conn, "order", on_death=make_kind(conn, "refund")))
    call(conn, "stop_job", job_id=stop_for_repair(conn, "order"))
    finish(conn, claim_one(conn, "refund"))
    call(conn, "replay_job", job_id=job_id)
    stop_for_repair(conn, "order")
    assert said(conn, "replay", job_id)["work undone"].startswith(
        "on_death (refund) has already run, and a replay does not redo what that undoes; another death or cancellation"
    )
    for action in ("stop", "discard"):
        assert said(conn, action, job_id)["reaction"].startswith(
            "on_death (refund) will run again (it has already run)"
        )


@pytest.mark.parametrize("is_old", [False, True])
def test_cancellation_after_a_failed_attempt_has_no_reaction_unless_the_job_is_older_than_the_records(conn, is_old):
    job_id = enqueue(conn, make_kind(conn, "order", on_death=make_kind(conn, "refund")))
    fail(conn, claim_one(conn, "order"))
    call(conn, "stop_job", job_id=job_id)
    conn.execute("update mdm.aa_job set created_at = '2020-01-01Z' where %s", [is_old])
    assert ["may already" in each for each in said(conn, "replay", job_id).values()] == [True] * is_old


def test_reaction_that_was_cancelled_counts_only_if_it_had_started(conn):
    make_kind(conn, "order", on_death=make_kind(conn, "refund"))
    started, unstarted = (make_job(conn, "dlq", "order")["id"] for _ in range(2))
    claim_one(conn, "refund")
    for job_id in column(conn, "select id from mdm.aa_job where job_kind = 'refund'"):
        call(conn, "stop_job", job_id=job_id)
    assert explained(conn, "replay", started, unstarted) == {"work undone": [started]}


def test_member_and_callback_each_need_their_own_replay(conn):
    call(conn, "enqueue_batch", jobs=Jsonb([CHILD]), then={"job_kind": make_kind(conn, "report")})
    member_id = stop_for_repair(conn)
    resolve(conn)
    callback = claim_one(conn, "report")
    fail(conn, callback, retryable=False)
    assert (
        f"job {callback['id']}, is dead, and needs its own replay" in said(conn, "replay", member_id)["callback dead"]
    )
    assert [*said(conn, "replay", callback["id"])] == ["members dead"]
    assert [*said(conn, "replay", member_id, callback["id"])] == ["repair"]


@pytest.mark.parametrize("is_shared", [False, True])
def test_only_a_shared_signal_reaches_later_workflows(conn, is_shared):
    parent = start_parent(conn)
    wait(conn, parent, {"signal": "approved" if is_shared else f"job/{parent['id']}/approved"})
    assert explained(conn, "signal", parent["id"]) == ({"shared signal": [parent["id"]]} if is_shared else {})


def test_preview_names_the_parent_and_batch_without_locking_them(conn, connect):
    make_kind(conn, "reindex", on_death=make_kind(conn, "undo"))
    wait(conn, start_parent(conn, "top"), {"job_kind": make_kind(conn, "parent", on_death="undo")})
    parent = claim_one(conn, "parent")
    wait(conn, parent, CHILD)
    child_id = stop_for_repair(conn)
    call(conn, "enqueue_batch", jobs=Jsonb([CHILD]), then={"job_kind": "top"})
    member_id, monitor = claim_one(conn)["id"], connect(role="mdm_monitor")
    with conn.transaction(), monitor.transaction():
        conn.execute("select from mdm.aa_job for update")
        monitor.execute("set transaction read only")
        notes = call(monitor, "explain_action", action="stop", job_ids=[child_id, member_id])
    assert {note["reason"]: note["detail"] for note in notes} == {
        "repair": "stopped for a repair, and could be replayed instead",
        "reaction": "on_death (undo) will run, and a replay does not undo that",
        "reaction skipped": "on_death (undo) will not run, because the kind does not have react_to_cancel",
        "parent": "the wait for a child will fail, so the parent may die too, and run on_death (undo); so may the jobs"
        " that wait for it",
        "batch": "the batch will end without a member's work, so its callback may die too",
    }
    assert explained(conn, "replay", child_id) == {"repair": [child_id]}
    assert explained(conn, "stop", parent["id"]).keys() == {"child", "reaction", "reaction skipped", "parent"}
    with refused("MJ005", match="unknown action"):
        explained(conn, "run", child_id)


def test_parent_of_another_tenant_is_not_shown_to_a_bound_login(conn, connect):
    ours, theirs, bound = make_tenant(conn), make_tenant(conn), connect(role="mdm_admin")
    wait(conn, start_parent(conn, tenant_id=ours), CHILD)
    child_id = claim_one(conn)["id"]
    conn.execute("update mdm.aa_job set tenant_id = %s where id <> %s", (theirs, child_id))
    bind(conn, bound.info.user, ours)
    assert [*explained(conn, "stop", child_id)] == ["parent"]
    assert explained(bound, "stop", child_id) == {}


@pytest.mark.parametrize("has_died", [False, True])
def test_discard_says_that_a_refused_reaction_is_lost(conn, has_died):
    kind = make_kind(conn, "order", on_death="missing", react_to_cancel=True)
    job_id = make_job(conn, "dlq" if has_died else "pending", kind)["id"]
    assert explained(conn, "discard", job_id) == {"reaction lost": [job_id]}
    call(conn, "discard_job", job_id=job_id)
    assert column(conn, REFUSED) == []


@pytest.mark.parametrize("has_tenant", [False, True])
def test_discard_names_the_superseded_job_that_it_cancels(conn, has_tenant):
    kind = make_kind(conn, "order", strict_order=True, on_death=make_kind(conn, "undo"))
    keys = {"idempotency_key": "7", "lock_key": "7", "tenant_id": make_tenant(conn) if has_tenant else None}
    enqueue(conn, kind, **keys)
    old_id = stop_for_repair(conn, kind)
    new_id = enqueue(conn, kind, on_conflict="update", **keys)
    assert explained(conn, "discard", new_id) == {"superseded": [old_id], "reaction": [old_id]}
    done = observed(conn, "discard", [new_id], lambda: call(conn, "discard_job", job_id=new_id))
    assert done == {"child": [old_id], "reaction": [old_id]}


def test_recovery_names_the_job_that_dies_and_its_timeline_the_operator_and_reaction(conn, connect):
    job_id = make_job(conn, "running", make_kind(conn, "order", max_attempts=1, on_death=make_kind(conn, "undo")))["id"]
    assert explained(conn, "recover", job_id) == {"death": [job_id], "reaction": [job_id]}
    admin = connect(role="mdm_admin")
    admin.execute("set mdm.on_behalf_of = 'Ada'")
    call(admin, "recover_runner", worker_id="w1")
    events = {each["event"]: each for each in call(conn, "job_timeline", job_id=job_id)}
    assert events["recovered"]["actor"] == f"{admin.info.user} on behalf of Ada"
    assert events["reaction"]["detail"] == str(claim_one(conn, "undo")["id"])


def test_cancelled_celery_task_is_named(conn):
    make_kind(conn, "celery:celery.cancelled")
    payload = {"task": "add", "id": "1", "queue": "mail", "message": "{}"}
    job_id = enqueue(conn, make_kind(conn, "celery:mail", redact=["message"]), payload)
    assert explained(conn, "stop", job_id, enqueue(conn)) == {"celery": [job_id]}
    call(conn, "stop_job", job_id=job_id)
    assert claim_one(conn, "celery:celery.cancelled")["context"]["reaction_to"] == job_id
