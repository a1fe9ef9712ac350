"""Confirmations and results name what an action does beyond its jobs, and pages show repairs and corrections."""

import re

import pytest
from psycopg.types.json import Jsonb

from browser import ADMIN, Browser, confirm, href
from factories.jobs import age, call, claim_one, enqueue, fail, make_kind, make_tenant, status, value
from factories.waits import CHILD, resume, send, start_parent, stop_for_repair, wait
from incli import run

REFUNDS = "select coalesce(array_agg(id order by id), '{}') from mdm.aa_job where job_kind = 'refund'"
WILL_REFUND = "on_death (refund) will run, and a replay does not undo that"


@pytest.fixture
def admin(dashboard, conn):
    make_kind(conn, "order", on_death=make_kind(conn, "refund"), max_attempts=1)
    return Browser(dashboard).log_in(ADMIN)


def stopped_order(conn, **options):
    enqueue(conn, "order", **options)
    return stop_for_repair(conn, "order")


@pytest.mark.parametrize("verb", ["stop", "discard"])
def test_reaction_is_announced_and_linked(admin, conn, verb):
    job_id = stopped_order(conn, tenant_id=make_tenant(conn, "<i>Store #1</i>"))
    path = f"/act/{verb}?job_id={job_id}&back=/schedules"
    assert f"Job {job_id} : {WILL_REFUND}." in admin.text(path)
    admin.post(f"/act/{verb}", **admin.form(path))
    [refund_id] = value(conn, REFUNDS)
    page = admin.get("/schedules").text
    assert f'Enqueued by on_death: <a href="/jobs/{refund_id}">refund #{refund_id}</a>.' in page
    assert "&lt;i&gt;Store #1&lt;/i&gt;: 1 job" in page
    if verb == "stop":
        assert f"Enqueued by on_death: refund #{refund_id} pending" in admin.text(f"/jobs/{job_id}")


def test_repair_shows_on_every_page_and_its_group_can_be_cancelled(admin, conn):
    job_ids = [stopped_order(conn) for _ in range(7)]
    assert "7 order jobs are stopped for a repair" in admin.text("/")
    for path in ("/", "/kinds/order", "/dead", "/jobs", f"/jobs/{job_ids[0]}", f"/act/replay?job_id={job_ids[0]}"):
        assert "stopped for a repair" in admin.text(path), path
        assert "failed permanently" not in admin.text(path), path
    assert "Cancel gives the job up" in admin.text(f"/jobs/{job_ids[0]}")
    assert href(admin, f"/jobs/{job_ids[0]}", "Cancel")

    path = href(admin, "/dead", "Cancel")
    assert f"and 2 more: {WILL_REFUND}" in admin.text(path)
    form = admin.form(path)
    call(conn, "replay_job", job_id=job_ids[0])
    admin.post("/act/stop", **form)
    assert re.search(
        r"6 jobs cancelled. Enqueued by on_death: (refund #\d+ , ){3}3 more .* 1 replayed", admin.text("/")
    )
    assert (status(conn, job_ids[0]), len(value(conn, REFUNDS))) == ("pending", 6)


def test_reaction_that_was_not_announced_needs_another_confirmation(admin, conn):
    parent = start_parent(conn)
    wait(conn, parent, {"job_kind": "order"})
    path = f"/act/stop?job_id={parent['id']}"
    form = admin.form(path)
    stop_for_repair(conn, "order")
    again = admin.post("/act/stop", **form)
    assert "would now have another effect" in again.text
    assert WILL_REFUND in again.text
    assert status(conn, parent["id"]) == "pending"
    assert "Enqueued by on_death: refund" in confirm(admin, path)


def test_dashboard_and_commands_name_the_parent_and_batch(admin, guarded, conn):
    parent = start_parent(conn)
    wait(conn, parent, {"job_kind": "order"})
    child_id = stop_for_repair(conn, "order")
    call(conn, "enqueue_batch", jobs=Jsonb([CHILD]), then={"job_kind": "order"})
    fails = "the wait for a child will fail, so the parent may die too"
    assert f"Job {parent['id']} : {fails}." in admin.text(f"/act/stop?job_id={child_id}")
    assert "so its callback may die too, and run on_death (refund)." in admin.text("/act/stop?job_kind=reindex")
    assert "its callback may die too" in run(guarded.dsn(), "jobs", "cancel", "--kind", "reindex")[2]
    for command in (f"cancel {child_id}", f"dlq discard {child_id}", "dlq discard --all", "dlq discard --all --yes"):
        log = run(guarded.dsn(), *command.split())[2]
        assert f"warning: job {child_id}: {WILL_REFUND}\n" in log
        assert f"warning: job {parent['id']}: {fails}\n" in log
    assert len(value(conn, REFUNDS)) == 1


def test_recovery_announces_a_reaction_and_names_its_operator(admin, guarded, conn):
    order_id, other_id = enqueue(conn, "order"), enqueue(conn)
    claim_one(conn, "order", worker_id="web/1/a")
    claim_one(conn, worker_id="web/2/b")
    age(conn, order_id, other_id)
    assert WILL_REFUND in admin.text("/act/recover?runner=web/1/a")
    assert WILL_REFUND in run(guarded.dsn(), "recover", "web/1/a")[2]
    assert "Enqueued by on_death: refund" in confirm(admin, "/act/recover?runner=web/1/a")
    page = admin.text(f"/jobs/{order_id}")
    assert re.search("Recovered from web/1 .* Moved to the dead letter queue .* Enqueued by on_death", page)
    assert page.count("no sign of life") == 1
    confirm(admin, "/act/recover?runner=web/2/b")
    claim_one(conn)
    assert f"Recovered from web/2 by {ADMIN}" in admin.text(f"/jobs/{other_id}")
    assert "Recovered from a runner" in admin.text("/jobs")
    assert "stale-claim" not in admin.text("/jobs?status=running") + admin.text(f"/jobs/{other_id}")


def test_correction_shows_the_value_and_its_jobs_and_keeps_a_colleagues(admin, conn):
    for _ in range(4):
        wait(conn, start_parent(conn), {"signal": "price"})
    send(conn, "price", "ten")
    first, second, cancelled, past = (resume(conn)[0] for _ in range(4))
    call(conn, "save_step", job_id=past["id"], lease_no=past["lease_no"], name="charge", value=Jsonb(1))
    for job in (first, second, cancelled, past):
        fail(conn, job, retryable=False)
    call(conn, "stop_job", job_id=cancelled["id"])
    assert ["Correct" in admin.text(f"/jobs/{job['id']}") for job in (first, cancelled, past)] == [True, False, False]
    assert "already past" in admin.get(f"/act/correct-signal?job_id={past['id']}&signal=price").text
    path = href(admin, f"/jobs/{first['id']}", "Correct")
    text, stale = admin.text(path), admin.form(path)
    assert "Correct this signal for 3 jobs?" in text
    assert 'Present value "ten"' in text
    assert f"#{second['id']} parent dead" in text
    assert f"Job {past['id']} : already past this signal" in text
    assert "If you leave it empty, the job gets null" in text

    admin.post("/act/correct-signal", **admin.form(path), value="10")
    text = admin.text(f"/jobs/{second['id']}")
    assert f"Now replay jobs {first['id']} , {second['id']} ." in text
    assert f"Signal corrected: price, by {ADMIN}" in text
    assert "corrected meanwhile" in admin.post("/act/correct-signal", **stale, value="100").text
    assert call(conn, "get_signal", key="price")[0]["value"] == 10


def test_signal_with_a_masked_key_is_corrected_from_its_page(admin, conn):
    make_kind(conn, "parent", redact=["email"])
    tenant, key = make_tenant(conn, "Acme"), "price for ada@example.org"
    wait(conn, start_parent(conn, payload={"email": "ada@example.org"}, tenant_id=tenant), {"signal": key})
    call(conn, "send_signal", key=key, value=Jsonb("ten"), tenant_id=tenant)
    job, _ = resume(conn)
    fail(conn, job, retryable=False)
    path = href(admin, f"/jobs/{job['id']}", "Correct")
    assert 'Present value "ten"' in admin.text(path)

    admin.post("/act/correct-signal", **admin.form(path), value="10")
    assert f"Signal corrected: price for [redacted], by {ADMIN}" in admin.text(f"/jobs/{job['id']}")
    assert call(conn, "get_signal", key=key, tenant_id=tenant)[0]["value"] == 10
