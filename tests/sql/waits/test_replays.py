"""A replay starts no second workflow for a key, and says what it does not put right."""

import json

import pytest
from psycopg.types.json import Jsonb

from factories.dashboard import bind
from factories.jobs import call, claim_one, enqueue, fail, finish, make_kind, make_tenant, refused, status, statuses
from factories.waits import CHILD, continue_job, resume, start_parent, wait
from incli import run
from runnerkit import eventually
from sessions import background, is_blocked

ADA = {"idempotency_key": "ada", "on_conflict": "ignore_while_unfinished"}


def kill(conn, claimed):
    fail(conn, claimed, retryable=False)
    return claimed["id"]


def purge_done(conn):
    conn.execute("update mdm.aa_job set completed_at = '2000-01-01Z' where status = 'done'")
    call(conn, "purge_jobs")


def subscribe(conn, key="ada", **options):
    """Begin a workflow under a key, and return the job in which it continues under another kind and key."""
    enqueue(conn, **ADA, **options)
    continue_job(conn, claim_one(conn), job_kind=make_kind(conn, "subscription"), idempotency_key=key)
    return claim_one(conn, "subscription")


# -- keys


@pytest.mark.parametrize("has_tenant", [False, True])
@pytest.mark.parametrize("newer", ["pending", "continued", "done"])
def test_dead_successor_is_superseded_by_a_newer_job_of_its_first_key(conn, newer, has_tenant):
    options = {"tenant_id": make_tenant(conn)} if has_tenant else {}
    dead_id = kill(conn, subscribe(conn, None, **options))
    newer_id = subscribe(conn, "again", **options)["id"] if newer == "continued" else enqueue(conn, **ADA, **options)
    if newer == "done":
        finish(conn, claim_one(conn))
    for _ in range(2):  # before and after retention
        with refused("MJ004", match=f"superseded by {newer_id}"):
            call(conn, "replay_job", job_id=dead_id)
        found = call(conn, "replay_jobs", filter=Jsonb({"all": True}), dry_run=False)
        assert found == [{"job_id": dead_id, "outcome": "superseded"}]
        assert call(conn, "explain_job", job_id=dead_id)[-1]["reason"] == "superseded"
        purge_done(conn)
    call(conn, "discard_job", job_id=dead_id)
    purge_done(conn)
    assert statuses(conn) == {"pending": {"pending": 1}, "continued": {"done": 1, "running": 1}, "done": {}}[newer]


def test_key_that_a_workflow_has_taken_on_its_way_counts_too(conn):
    enqueue(conn)
    continue_job(conn, claim_one(conn), idempotency_key="ada")
    continue_job(conn, claim_one(conn), idempotency_key=None)
    dead_id = kill(conn, claim_one(conn))
    enqueue(conn, **ADA)
    with refused("MJ004", match="superseded"):
        call(conn, "replay_job", job_id=dead_id)


def test_workflow_is_not_superseded_by_its_own_jobs_or_another_tenants(conn):
    enqueue(conn, **ADA)
    continue_job(conn, claim_one(conn))
    continue_job(conn, claim_one(conn), job_kind=make_kind(conn, "subscription"))
    dead_id = kill(conn, claim_one(conn, "subscription"))
    enqueue(conn, **ADA, tenant_id=make_tenant(conn))
    purge_done(conn)
    assert statuses(conn) == {"done": 1, "dlq": 1, "pending": 1}
    call(conn, "replay_job", job_id=dead_id)
    assert enqueue(conn, **ADA) == dead_id


def test_replay_of_a_parent_leaves_its_superseded_child_dead(conn):
    wait(conn, start_parent(conn), {**CHILD, **ADA})
    continue_job(conn, claim_one(conn), job_kind=make_kind(conn, "subscription"), idempotency_key=None)
    child_id = kill(conn, claim_one(conn, "subscription"))
    parent_id = kill(conn, resume(conn)[0])
    enqueue(conn, **ADA)
    call(conn, "replay_job", job_id=parent_id)
    assert status(conn, child_id) == "dlq"


def test_replay_waits_for_a_newer_job_that_is_not_committed(conn, connect):
    dead_id = kill(conn, subscribe(conn))
    producer, admin = connect(), connect()
    with producer.transaction():
        enqueue(producer, **ADA)
        replay = background(call, admin, "replay_job", job_id=dead_id)
        eventually(lambda: is_blocked(conn, admin.info.backend_pid))
    with refused("MJ004", match="superseded"):
        replay.result()


# -- warnings


def warned(conn, *job_ids):
    return [(each["job_id"], each["reason"]) for each in call(conn, "explain_replay", job_ids=list(job_ids))]


def fail_child(conn, **options):
    """Return a parent that has been told of its child's death, and the ID of that child."""
    wait(conn, start_parent(conn, **options), CHILD)
    child_id = kill(conn, claim_one(conn))
    return resume(conn)[0], child_id


@pytest.mark.parametrize("reaction", ["step", "wait", None])
def test_failure_that_the_handler_has_acted_on_stays(conn, reaction):
    parent, child_id = fail_child(conn)
    if reaction == "step":
        call(conn, "save_step", job_id=parent["id"], lease_no=parent["lease_no"], name="tell", value=Jsonb(1))
    elif reaction == "wait":
        wait(conn, parent, CHILD, name="tell")
        finish(conn, claim_one(conn))
        parent, _ = resume(conn, "tell")
    kill(conn, parent)
    assert warned(conn, parent["id"]) == [(parent["id"], "failure stays")] * bool(reaction)
    call(conn, "replay_job", job_id=parent["id"])
    assert status(conn, child_id) == ("dlq" if reaction else "pending")


def test_lost_result_stays(conn):
    wait(conn, start_parent(conn), CHILD)
    child = claim_one(conn)
    lease = {"job_id": child["id"], "lease_no": child["lease_no"]}
    call(conn, "save_step", **lease, name="jobrunner.dropped_result", value=Jsonb("too large"))
    finish(conn, child)
    [note] = call(conn, "explain_replay", job_ids=[kill(conn, resume(conn)[0])])
    assert "done without a result" in note["detail"]


def test_dead_parent_is_named_unless_it_is_replayed_too(conn, dsn):
    parent, child_id = fail_child(conn)
    assert warned(conn, child_id) == []
    parent_id = kill(conn, parent)
    advice = f"its workflow is dead: replay its parent, job {parent_id}"
    assert warned(conn, child_id, parent_id) == warned(conn, parent_id) == []
    for command in (["explain"], ["dlq", "show"], ["dlq", "replay"]):
        assert advice in "".join(run(dsn, *command, str(child_id))[1:])
    code, out, log = run(dsn, "dlq", "replay", str(child_id), "--yes", "--json")
    assert (code, json.loads(out), log) == (0, [{"job_id": child_id, "outcome": "replayed", "remedy": advice}], "")
    finish(conn, claim_one(conn))
    assert call(conn, "explain_job", job_id=child_id)[-1]["detail"] == advice


def test_highest_dead_ancestor_is_named_and_not_advised_once_it_is_superseded(conn):
    wait(conn, start_parent(conn, "top", **ADA), {"job_kind": make_kind(conn, "parent")})
    wait(conn, claim_one(conn, "parent"), CHILD)
    child_id = kill(conn, claim_one(conn))
    parent_id = kill(conn, resume(conn)[0])
    top_id = kill(conn, resume(conn, kind="top")[0])
    [note] = call(conn, "explain_replay", job_ids=[child_id])
    assert note["detail"].endswith(f"replay job {top_id}, which is above its parent, job {parent_id}")
    assert note["details"] == {"parent_id": parent_id}
    newer_id = enqueue(conn, "top", **ADA)
    [note] = call(conn, "explain_replay", job_ids=[child_id])
    assert f"job {top_id} is superseded by job {newer_id}" in note["detail"]


def test_on_death_of_a_child_that_is_replayed_with_its_parent_counts(conn):
    make_kind(conn, "reindex", on_death=make_kind(conn, "undo"))
    parent, child_id = fail_child(conn)
    assert warned(conn, kill(conn, parent)) == [(child_id, "work undone")]


@pytest.mark.parametrize(
    ("ending", "has_reacted"),
    [("dead", True), ("dead, cancelled", True), ("expired", True), ("reacts", True), ("cancelled", False)],
)
def test_warning_follows_the_reaction(conn, ending, has_reacted):
    settings = {"react_to_cancel": ending == "reacts", "expires_after": "1 hour" if ending == "expired" else None}
    make_kind(conn, "order", on_death=make_kind(conn, "undo"), **settings)
    job_id = enqueue(conn, "order", available_at="2020-01-01Z")
    if ending.startswith("dead"):
        kill(conn, claim_one(conn, "order"))
    if ending == "expired":
        call(conn, "expire_jobs")
    elif ending != "dead":
        call(conn, "stop_job", job_id=job_id, reason="by hand")
    assert ("pending" in statuses(conn)) is has_reacted
    assert warned(conn, job_id) == [(job_id, "work undone")] * has_reacted


@pytest.mark.parametrize("options", [[], ["--yes"]])
def test_bulk_replay_sums_up_its_warnings(conn, dsn, options):
    make_kind(conn, "order", on_death=make_kind(conn, "undo"))
    for _ in range(5):
        kill(conn, start_parent(conn, "order"))
    code, _, log = run(dsn, "dlq", "replay", "--all", *options)
    assert (code, log.count("on_death (undo) is already under way")) == (0, 1)
    assert "warning: jobs " in log


def test_bulk_replay_names_only_the_first_dead_parents(conn, dsn):
    for _ in range(5):
        kill(conn, fail_child(conn)[0])
    log = run(dsn, "dlq", "replay", "--kind", "reindex", "--yes")[2]
    assert log.count("replay its parent") == 3
    assert "and 2 more like this" in log


def test_bound_login_gets_no_warning_about_another_tenant(conn, connect):
    parent, child_id = fail_child(conn, tenant_id=make_tenant(conn))
    kill(conn, parent)
    admin = connect(role="mdm_admin")
    assert warned(admin, child_id) == [(child_id, "parent dead")]
    bind(conn, admin.info.user, make_tenant(conn))
    assert warned(admin, child_id) == []
