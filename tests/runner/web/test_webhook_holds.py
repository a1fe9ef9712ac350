"""The pages and commands say what holds webhooks, count what waits, and promise no post that cannot be made."""

import json
import re

import pytest

from browser import ADMIN, MONITOR, Browser, confirm
from factories.dashboard import bind
from factories.jobs import call, claim_one, enqueue, finish, make_kind, make_tenant, value
from factories.outbox import (
    limit_webhooks,
    make_dead_delivery,
    make_delivered,
    make_endpoint,
    make_event,
    make_events,
    make_subscriber,
    take,
)
from incli import run
from jobrunner.admin.queries.webhooks import HOLDS

KIND = "outbox_dispatch"
CAUSES = {
    "tenant held": lambda conn, tenant: limit_webhooks(conn, tenant, max_running=0),
    "kind paused": lambda conn, _: call(conn, "pause_kind", job_kind=KIND),
    "kind disabled": lambda conn, _: make_kind(conn, KIND, enabled=False),
    "rate limited": lambda conn, tenant: limit_webhooks(conn, tenant, rps=0.001, burst=1),
}
STOPS = ("tenant held", "kind paused")
PROMISE = re.compile(r"will be sent|are sent again|gets its waiting")


@pytest.fixture
def endpoint(conn, tenant):
    return make_endpoint(conn, tenant, "https://acme.example/hooks")


def plan(conn):
    """Let a job create the deliveries, and post none."""
    job = claim_one(conn, KIND)
    take(conn, job, 1)
    finish(conn, job)


def test_every_reason_has_a_text_and_a_test(conn):
    comment = value(conn, "select obj_description('mdm.list_webhook_holds'::regproc)")
    assert set(re.findall(r'"(.+?)"', comment)) == set(HOLDS) == set(CAUSES)


@pytest.mark.parametrize("reason", CAUSES)
def test_pages_and_commands_name_the_hold_and_count_the_backlog(dashboard, guarded, conn, tenant, endpoint, reason):
    make_events(conn, tenant, 380)
    plan(conn)
    CAUSES[reason](conn, tenant)
    monitor = Browser(dashboard).log_in(MONITOR)
    state = "held" if reason in STOPS else "ok"
    for path in ("/webhooks", f"/webhooks?state={state}", f"/jobs?tenant={tenant}"):
        assert f"{endpoint} " in monitor.text(path)
        assert f"{state} {reason} 380" in monitor.text(path)
    assert HOLDS[reason] in monitor.text(f"/webhooks/{endpoint}")
    assert f"{reason} 380" in monitor.text("/tenants").partition("Waiting webhooks")[2]
    assert "380 deliveries waiting" in monitor.text(f"/kinds/{KIND}")
    _, out, err = run(guarded.dsn(), "webhooks", "list", "--json")
    assert [(each["state"], each["waiting"]) for each in json.loads(out)] == [(state, 380)]
    assert HOLDS[reason] in err
    assert HOLDS[reason] in run(guarded.dsn(), "webhooks", "deliveries", str(endpoint))[2]


@pytest.mark.parametrize("reason", CAUSES)
def test_only_what_stops_a_running_job_is_shown_as_a_stop(conn, tenant, endpoint, reason):
    make_events(conn, tenant, 10)
    job = claim_one(conn, KIND)
    CAUSES[reason](conn, tenant)
    is_stopped = not take(conn, job, 1)
    [shown] = call(conn, "list_webhook_endpoints")
    assert (shown["state"] == "held") == is_stopped
    assert HOLDS[reason].startswith("Nothing is sent") == is_stopped


@pytest.mark.parametrize("reason", STOPS)
def test_no_action_promises_a_post(dashboard, guarded, conn, tenant, endpoint, reason):
    CAUSES[reason](conn, tenant)
    admin = Browser(dashboard).log_in(ADMIN)

    def prepare():
        conn.execute("update mdm.aa_webhook_endpoint set paused_until = 'infinity'")
        return make_dead_delivery(conn, endpoint)

    said = []
    for verb in ("enable-endpoint", "replay-deliveries", "resend-delivery"):
        event = prepare()
        path = f"/act/{verb}?endpoint={endpoint}&back=/runners" + f"&event={event}" * (verb != "enable-endpoint")
        said += [admin.text(path), confirm(admin, path)]
    for command, *options in (["enable"], ["replay", "--yes"], ["resend", "--yes", "--since=1h"]):
        prepare()
        said.append(run(guarded.dsn(), "webhooks", command, str(endpoint), *options)[1])
        prepare()
        said.append(run(guarded.dsn(), "webhooks", command, str(endpoint), *options, "--json")[2])
    for text in said:
        assert HOLDS[reason] in text
        assert not PROMISE.search(text)


def test_resend_says_that_an_operator_has_paused_the_endpoint(guarded, conn, endpoint):
    [event] = make_delivered(conn, endpoint, 1)
    conn.execute("update mdm.aa_webhook_endpoint set paused_until = 'infinity'")
    said = run(guarded.dsn(), "webhooks", "resend", str(endpoint), f"--event={event}", "--yes")[1]
    assert said.startswith("1 delivery queued again. The endpoint is paused")


def test_new_events_wait_for_their_subscribers_while_the_kind_is_paused(conn, tenant, endpoint):
    narrow = make_endpoint(conn, tenant, "https://acme.example/", "entity.*")
    off = make_endpoint(conn, tenant)
    conn.execute("update mdm.aa_webhook_endpoint set enabled = false where id = %s", [off])
    stranger = make_endpoint(conn, make_tenant(conn, "stranger"))
    call(conn, "pause_kind", job_kind=KIND)
    make_events(conn, tenant, 500)
    make_event(conn, tenant, "entity.updated")

    def waiting():
        return {each["endpoint_id"]: each["waiting"] for each in call(conn, "list_webhook_endpoints")}

    assert waiting() == {endpoint: 501, narrow: 1, off: 0, stranger: 0}
    make_events(conn, tenant, 500)
    assert waiting()[endpoint] == 1000


def test_pause_hides_no_warning_about_held_or_dead_deliveries(dashboard, conn, tenant, endpoint):
    make_dead_delivery(conn, endpoint)
    make_events(conn, tenant, 7)
    limit_webhooks(conn, tenant, max_running=0)
    plan(conn)
    conn.execute("delete from mdm.aa_job")
    monitor = Browser(dashboard).log_in(MONITOR)
    assert "no backlog" not in monitor.text("/")
    assert "Deliveries: 7" in monitor.text("/tenants")
    call(conn, "pause_kind", job_kind=KIND)
    assert {each["name"] for each in call(conn, "job_warnings")} == {"held_deliveries", "dead_deliveries"}


def test_bound_login_sees_only_the_holds_of_its_tenants(dashboard, conn, tenant, endpoint):
    make_events(conn, make_subscriber(conn, "globex", max_running=0), 3)
    bind(conn, MONITOR, tenant)
    monitor = Browser(dashboard).log_in(MONITOR)
    assert "tenant held" not in monitor.text("/webhooks") + monitor.text("/tenants")
    assert "waiting" not in monitor.text(f"/kinds/{KIND}").partition("Running")[0]


def test_kind_whose_jobs_a_rate_of_0_postpones_has_a_backlog(dashboard, conn, tenant):
    make_kind(conn, "crm")
    enqueue(conn, "crm", tenant_id=tenant, available_at="2100-01-01Z")
    call(conn, "set_tenant_limit", tenant_id=tenant, job_kind="crm", settings={"rps": 0})
    monitor = Browser(dashboard).log_in(MONITOR)
    assert "a rate of 0 holds 1 tenant" in monitor.text("/kinds/crm")
    assert "no backlog" not in monitor.text("/")
