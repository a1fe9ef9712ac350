"""A confirmation does what it showed, once."""

import re
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from urllib.parse import urlencode

import pytest

from browser import ADMIN, Browser, hidden_fields
from factories.dashboard import bind
from factories.jobs import (
    age,
    call,
    claim_one,
    cool_down,
    enqueue,
    fail,
    finish,
    make_job,
    make_kind,
    make_tenant,
    rows,
    status,
    statuses,
    value,
)
from factories.outbox import make_dead_delivery, make_delivered, make_endpoint, states
from factories.schedules import YEARLY
from factories.waits import CHILD, continue_job, resolve, send, start_parent, wait
from hosts import PREFIX, in_fastapi, in_flask, login_dsn, staff
from jobrunner.web import actions, confirmations, job_actions
from runnerkit import eventually

pytestmark = pytest.mark.slow

TABLES = """aa_job aa_job_kind aa_job_shared_limit aa_job_schedule aa_job_signal aa_job_cool_down aa_tenant
    aa_webhook_endpoint aa_webhook_delivery"""
AUDITED = "select action, object_type, object_id, tenant_id from mdm.aa_audit_log where id > %s"
URL = "https://acme.example/hooks"


@pytest.fixture
def admin(dashboard):
    return Browser(dashboard).log_in(ADMIN)


def send_form(browser, verb, form, prefix="", **typed):
    """Returns the text of the page that follows."""
    answer = browser.post(f"{prefix}/act/{verb}", **form | typed)
    assert answer.status_code == 303, answer.text
    return browser.text(answer.headers["location"])


def every_row(conn):
    return {row for table in TABLES.split() for [row] in conn.execute(f"select t::text from mdm.{table} t")}


# Each of these creates something to act on, and returns the fields of its form. Called again with another name, it
# creates something alike, which matches the same filter if the action takes one.


def dead(conn, name):
    make_job(conn, "dlq", tenant_id=make_tenant(conn, name))
    return {"job_kind": "reindex"}


def delayed(conn, name):
    return {"job_id": enqueue(conn, available_at="2100-01-01")}


def pending(conn, name):
    enqueue(conn, tenant_id=make_tenant(conn, name))
    return {"job_kind": "reindex", "status": "pending"}


def retrying(conn, name):
    fail(conn, make_job(conn, "running"), retry_after=timedelta(hours=1))
    return {"job_kind": "reindex"}


def waiting(conn, name, key=None):
    parent = start_parent(conn)
    wait(conn, parent, {"signal": key or name})
    return {"job_id": parent["id"], "signal": key or name, "value": "1"}


def signalled(conn, name):
    fields = waiting(conn, name)
    send(conn, name, 0)
    resolve(conn)
    conn.execute("update mdm.aa_job set available_at = '2100-01-01' where id = %s", [fields["job_id"]])
    return fields


def vanished(conn, name):
    runner_id = f"{name}/7/a"
    call(conn, "announce_runner", runner_id=runner_id, kinds=["reindex"])
    enqueue(conn)
    age(conn, claim_one(conn, worker_id=runner_id)["id"])
    conn.execute("update mdm.aa_job_runner set expires_at = now()")
    return {"all": 1}


def kind(conn, name):
    return {"job_kind": make_kind(conn, name), "max_running": "3"}


def paused_kind(conn, name):
    call(conn, "pause_kind", job_kind=make_kind(conn, name))
    return {"job_kind": name}


def tenant(conn, name):
    return {"job_kind": "reindex", "tenant": make_tenant(conn, name), "max_rate": "3/s"}


def shared_limit(conn, name):
    call(conn, "set_shared_limit", name=name, settings={"max_running": 1})
    return {"limit_name": name, "max_running": "3"}


def cooling(conn, name):
    cool_down(conn, make_job(conn, "running", make_kind(conn, name)), delay=timedelta(hours=1))
    return {"cool_down": name, "tenant": "all"}


def schedule(conn, name):
    call(conn, "set_schedule", name=name, cron=YEARLY, job_kind="reindex")
    call(conn, "alter_schedule", name=name, settings={"overlap": True})
    return {"schedule": name}


def paused_schedule(conn, name):
    fields = schedule(conn, name)
    call(conn, "pause_schedule", name=name)
    return fields


def disabled_endpoint(conn, name):
    endpoint_id = make_endpoint(conn, make_tenant(conn, name), URL)
    conn.execute("update mdm.aa_webhook_endpoint set enabled = false where id = %s", [endpoint_id])
    return {"endpoint": endpoint_id}


def only_endpoint(conn):
    found = rows(conn, "select id from mdm.aa_webhook_endpoint")
    return found[0]["id"] if found else make_endpoint(conn, make_tenant(conn, "acme"), URL)


def delivered(conn, name):
    return {"endpoint": only_endpoint(conn), "event": make_delivered(conn, only_endpoint(conn), 1)[0]}


def dead_delivery(conn, name):
    make_dead_delivery(conn, only_endpoint(conn))
    return {"endpoint": only_endpoint(conn)}


CASES = {
    "replay": dead,
    "discard": dead,
    "stop": pending,
    "run": delayed,
    "retry": retrying,
    "signal": waiting,
    "correct-signal": signalled,
    "recover": vanished,
    "pause": kind,
    "resume": paused_kind,
    "limit": tenant,
    "limit-kind": kind,
    "limit-shared": shared_limit,
    "end-cool-down": cooling,
    "pause-schedule": schedule,
    "resume-schedule": paused_schedule,
    "run-schedule": schedule,
    "enable-endpoint": disabled_endpoint,
    "replay-deliveries": dead_delivery,
    "resend-delivery": delivered,
}


def opened(browser, verb, fields, prefix=""):
    return browser.form(f"{prefix}/act/{verb}?{urlencode(fields)}") | fields


@pytest.mark.parametrize("verb", actions.ACTIONS)
def test_action_needs_its_form_spares_newcomers_and_happens_once(dashboard, conn, verb):
    """A new action fails here until it has a line in CASES."""
    windows = [Browser(dashboard).log_in(ADMIN) for _ in range(2)]  # each has a connection of its own
    form = opened(windows[0], verb, CASES[verb](conn, "shown"))
    at_first = every_row(conn)
    for form_id in ("", "1-" + "a" * 22):
        assert "form was out of date" in windows[0].post(f"/act/{verb}", **form | {"form_id": form_id}).text
    assert every_row(conn) == at_first

    CASES[verb](conn, "newcomer")
    newcomers = every_row(conn) - at_first
    audit_id = value(conn, "select coalesce(max(id), 0) from mdm.aa_audit_log")
    with ThreadPoolExecutor() as threads:
        answers = list(threads.map(lambda window: window.post(f"/act/{verb}", **form), windows))
    assert [answer.status_code for answer in answers] == [303, 303]
    afterwards, audited = every_row(conn), [tuple(row.values()) for row in rows(conn, AUDITED, audit_id)]
    assert newcomers
    assert newcomers <= afterwards
    assert audited
    assert len(set(audited)) == len(audited)

    said = [message(window) for window in windows]
    windows[0].post(f"/act/{verb}", **form)
    assert said == [message(windows[0])] * 2
    assert every_row(conn) == afterwards
    assert len(rows(conn, AUDITED, audit_id)) == len(audited)


def message(browser):
    return browser.get("/runners").text.split('role="status"')[1].partition("</p>")[0]


# -- jobs


@pytest.mark.parametrize("verb", ["discard", "replay"])
@pytest.mark.parametrize("is_selection", [True, False])
def test_job_that_a_colleague_has_replayed_is_skipped_even_if_it_died_again(admin, conn, verb, is_selection):
    again, replayed, untouched = job_ids = [make_job(conn, "dlq")["id"] for _ in range(3)]
    form = opened(admin, verb, {"job_id": ",".join(map(str, job_ids))} if is_selection else {"job_kind": "reindex"})
    call(conn, "replay_job", job_id=again)
    fail(conn, claim_one(conn), retryable=False)
    call(conn, "replay_job", job_id=replayed)
    page = send_form(admin, verb, form)
    assert f"1 job {verb}ed. Skipped" in page
    assert (f"job {replayed} was replayed meanwhile" if is_selection else "1 replayed") in page
    left = {job["id"]: job["status"] for job in rows(conn, "select id, status from mdm.aa_job")}
    assert left == {again: "dlq", replayed: "pending"} | ({untouched: "pending"} if verb == "replay" else {})


def test_single_job_is_skipped_with_the_reason(admin, conn):
    job_id = make_job(conn, "dlq")["id"]
    form = opened(admin, "discard", {"job_id": job_id})
    call(conn, "replay_job", job_id=job_id)
    assert f"0 jobs discarded. Skipped: job {job_id} was replayed meanwhile." in send_form(admin, "discard", form)
    assert status(conn, job_id) == "pending"


@pytest.mark.parametrize("is_selection", [True, False])
def test_cancel_covers_jobs_that_started_or_continued_but_not_those_that_ended(admin, conn, is_selection):
    job_ids = [enqueue(conn) for _ in range(5)]
    fields = {"job_id": ",".join(map(str, job_ids))} if is_selection else {"job_kind": "reindex", "status": "pending"}
    form = opened(admin, "stop", fields)
    started, finished, died, continued = (claim_one(conn) for _ in range(4))
    assert "1 job is running, and its handler may still finish." in admin.text(f"/act/stop?job_id={started['id']}")
    finish(conn, finished)
    fail(conn, died, retryable=False)
    job_ids.append(continue_job(conn, continued))
    page = send_form(admin, "stop", form)
    assert "3 jobs cancelled. 1 job was running, and its handler may still finish. Skipped" in page
    assert (f"job {died['id']} has died meanwhile" if is_selection else "1 dead") in page
    assert [status(conn, job_id) for job_id in job_ids] == ["failed", "done", "dlq", "done", "failed", "failed"]


@pytest.mark.parametrize("is_selection", [True, False])
def test_cancel_covers_children_that_were_started_meanwhile(admin, conn, is_selection):
    parent = start_parent(conn)
    form = opened(admin, "stop", {"job_id": parent["id"]} if is_selection else {"job_kind": "parent"})
    wait(conn, parent, CHILD, CHILD)
    assert "1 job cancelled. Children cancelled: 2." in send_form(admin, "stop", form)
    assert statuses(conn) == {"failed": 3}


def test_child_that_is_selected_with_its_parent_is_discarded_too(admin, conn):
    parent = start_parent(conn)
    wait(conn, parent, CHILD)
    form = opened(admin, "discard", {"job_id": f"{parent['id']},{parent['id'] + 1}"})
    assert "2 jobs discarded" in send_form(admin, "discard", form)
    assert statuses(conn) == {}


def test_job_that_the_confirmation_skipped_stays_skipped(admin, conn):
    running, dead_id = make_job(conn, "running"), make_job(conn, "dlq")["id"]
    form = opened(admin, "discard", {"job_id": f"{running['id']},{dead_id}"})
    fail(conn, running)
    assert "1 job discarded" in send_form(admin, "discard", form)
    assert statuses(conn) == {"pending": 1}


def test_largest_group_with_the_longest_ids_fits_one_form(guarded, conn):
    conn.execute(
        """insert into mdm.aa_job (id, job_kind, priority, max_attempts, status, completed_at) overriding system value
           select 100000000000000000 + n, 'reindex', 100, 5, 'dlq', now() from generate_series(0, %s) n""",
        [job_actions.FILTER_LIMIT],
    )
    with in_flask(login_dsn(guarded)) as address:
        browser = staff(address)
        page = send_form(browser, "discard", opened(browser, "discard", {"job_kind": "reindex"}, PREFIX), PREFIX)
    assert "10,000 jobs discarded. An action changes at most 10,000 jobs." in page
    assert statuses(conn) == {"dlq": 1}


def test_runner_that_has_reported_again_keeps_its_jobs(admin, conn):
    form = opened(admin, "recover", vanished(conn, "web"))
    call(conn, "announce_runner", runner_id="web/7/a", kinds=["reindex"])
    assert "0 jobs recovered. Skipped: runner web/7 has reported again." in send_form(admin, "recover", form)
    assert statuses(conn) == {"running": 1}


# -- forms that are sent twice


def test_two_confirmations_both_work_and_an_edited_one_does_not(admin, conn):
    fields = schedule(conn, "nightly")
    first, second = (opened(admin, "run-schedule", fields) for _ in range(2))
    assert send_form(admin, "run-schedule", first) != send_form(admin, "run-schedule", second)
    assert statuses(conn) == {"pending": 2}
    form = opened(admin, "pause", {"job_kind": "reindex"})
    send_form(admin, "pause", form, hours="1")
    assert "later edits were ignored. reindex is paused for an hour." in send_form(admin, "pause", form, hours="24")


def test_refusal_is_repeated_although_its_cause_is_gone(admin, conn):
    call(conn, "set_schedule", name="nightly", cron=YEARLY, job_kind="reindex")
    call(conn, "alter_schedule", name="nightly", settings={"overlap": False})
    form = opened(admin, "run-schedule", {"schedule": "nightly"})
    call(conn, "run_schedule", name="nightly")
    assert "has not finished" in admin.post("/act/run-schedule", **form).text
    finish(conn, claim_one(conn))
    assert "has not finished" in admin.post("/act/run-schedule", **form).text
    assert statuses(conn) == {"done": 1}


def test_second_replica_waits_for_the_answer_or_says_that_it_has_none(guarded, conn, monkeypatch):
    tenant_id = make_tenant(conn, "acme")
    job_id = enqueue(conn, tenant_id=tenant_id)
    bind(conn, ADMIN, tenant_id)
    with in_fastapi(login_dsn(guarded)) as one, in_flask(login_dsn(guarded)) as other, ThreadPoolExecutor() as threads:
        form = opened(staff(one), "stop", {"job_id": job_id}, PREFIX)
        with conn.transaction():
            conn.execute("select from mdm.aa_job for update")
            first = threads.submit(send_form, staff(one), "stop", form, PREFIX)
            eventually(lambda: value(conn, "select count(*) from mdm.aa_job_value"))
            with monkeypatch.context() as patch:
                patch.setattr(confirmations, "WAIT_SECONDS", 0)
                assert "the first request has not answered" in staff(other).post(f"{PREFIX}/act/stop", **form).text
            second = threads.submit(send_form, staff(other), "stop", form, PREFIX)
        assert ["acme: 1 job cancelled." in each.result() for each in (first, second)] == [True, True]


# -- limits


def test_limit_form_keeps_what_a_colleague_has_changed_also_after_a_mistake(admin, conn):
    make_kind(conn, "sms", max_rate="2/s")
    form = opened(admin, "limit-kind", {"job_kind": "sms"}) | {"max_rate": "2/s", "max_running": "4"}
    make_kind(conn, "sms", max_rate="1/s")
    again = admin.post("/act/limit-kind", **form, max_rate_per_tenant="5").text
    for field in ('"max_rate" value="1/s"', '"max_running" value="4"', '"max_rate_per_tenant" value="5"'):
        assert field in again
    send_form(admin, "limit-kind", form, form_id=admin.form("/act/limit-kind?job_kind=sms")["form_id"])
    stored = rows(conn, "select max_rate, max_running from mdm.v_job_kind where job_kind = 'sms'")
    assert stored == [{"max_rate": "1/s", "max_running": 4}]


@pytest.mark.parametrize("mistake", [{}, {"max_running": "many"}])
@pytest.mark.parametrize("verb", ["limit-kind", "limit-shared", "limit"])
def test_limit_form_asks_before_it_replaces_a_colleagues_value(admin, conn, verb, mistake):
    call(conn, "set_shared_limit", name="api")
    target = {"limit_name": "api"} if verb == "limit-shared" else {"job_kind": make_kind(conn, "sms")}
    target |= {"tenant": make_tenant(conn)} if verb == "limit" else {}
    form = opened(admin, verb, target)
    send_form(admin, verb, opened(admin, verb, target), max_rate="1/min")
    before = every_row(conn)
    again = admin.post(f"/act/{verb}", **form, max_rate="5/s", **mistake).text
    assert "Somebody has changed this from none to 1/m meanwhile" in again
    assert '"max_rate" value="5/s"' in again
    assert every_row(conn) == before
    send_form(admin, verb, form | hidden_fields(again), max_rate="5/s")
    assert '"max_rate" value="5/s"' in admin.get(f"/act/{verb}?{urlencode(target)}").text


@pytest.mark.parametrize("is_form", [True, False])
def test_limit_form_sees_a_change_that_commits_while_it_is_sent(admin, conn, is_form):
    make_kind(conn, "sms", max_rate="1/s")
    form = opened(admin, "limit-kind", {"job_kind": "sms"})
    with ThreadPoolExecutor() as pool:
        with conn.transaction():
            if is_form:  # it has made its check, and has yet to write
                call(conn, "put_value", name="jobrunner.form.sms", value=b"")
            else:
                make_kind(conn, "sms", max_rate="1/m")
            answer = pool.submit(admin.post, "/act/limit-kind", **form, max_rate="5/s")
            eventually(lambda: value(conn, "select exists (select from pg_locks where not granted)"))
            make_kind(conn, "sms", max_rate="1/m")
        assert "changed this from 1/s to 1/m" in answer.result().text


def test_limit_forms_say_what_a_rate_will_allow(admin, conn):
    make_kind(conn, "sms", max_rate="20/s", burst=100)
    assert "Up to 100 jobs may start at once, however low the rate" in admin.text("/act/limit-kind?job_kind=sms")
    path = f"/act/limit?job_kind=sms&tenant={make_tenant(conn)}"
    assert "Up to 20 jobs may start at once" in admin.text(path)
    assert "Each runner counts this rate" in admin.text(path)
    make_kind(conn, "sms", max_rate_per_tenant="2/s", burst_per_tenant=7)
    assert "Up to 7 jobs may start at once" in admin.text(path)
    assert "Each runner" not in admin.text(path)


@pytest.mark.parametrize(
    ("verb", "fields", "wrong"),
    [
        ("limit-kind", {"max_running": "2", "max_rate": "5", "burst": "3"}, ["max_rate"]),
        ("limit-kind", {"max_running": "0", "burst_per_tenant": "3"}, ["max_running", "burst_per_tenant"]),
        ("limit", {"max_running": "many", "max_rate": "<5>"}, ["max_running", "max_rate"]),
        ("limit", {"max_running": "2", "burst": "5"}, ["burst"]),
    ],
)
def test_mistyped_limit_returns_to_its_form_with_the_cause(admin, conn, verb, fields, wrong):
    target = {"job_kind": make_kind(conn, "sms"), "tenant": make_tenant(conn)}
    before = every_row(conn)
    answer = admin.post(f"/act/{verb}", **opened(admin, verb, target), **fields)
    assert answer.status_code == 400
    assert [part.partition('"')[0] for part in answer.text.split(' id="cause-')[1:]] == wrong
    assert "MJ005" not in answer.text
    assert "<5>" not in answer.text
    assert every_row(conn) == before


def test_emptied_burst_returns_to_the_default_and_the_result_names_it(admin, conn):
    target = {"job_kind": make_kind(conn, "sms"), "tenant": make_tenant(conn)}
    for fields, rate, said in (
        ({"max_rate": "2/s", "burst": "3"}, {"sms": {"rps": 2, "burst": 3}}, "2/s, with a burst of 3"),
        ({"max_rate": "2/s", "burst": ""}, {"sms": {"rps": 2, "burst": 20}}, "2/s, with a burst of 20"),
        ({"max_rate": "", "burst": "20"}, {}, "the default"),
    ):
        assert f"rate for sms is now {said}." in send_form(admin, "limit", opened(admin, "limit", target), **fields)
        assert value(conn, "select metadata -> 'rate_limit' from mdm.aa_tenant where id = %s", target["tenant"]) == rate


# -- signals and endpoints


def test_signal_lists_its_jobs_and_comes_back_if_another_waits_or_the_value_is_wrong(admin, conn):
    first, second = (waiting(conn, "go") for _ in range(2))
    path = f"/act/signal?job_id={first['job_id']}&signal=go"
    assert "Send this signal to 2 jobs?" in admin.text(path)
    assert f"#{second['job_id']} parent" in admin.text(path)
    assert 'id="cause-value"' in admin.post("/act/signal", **admin.form(path), value="{yes").text
    form = admin.form(path)
    waiting(conn, "go")
    again = admin.post("/act/signal", **form, value="[7]").text
    assert "Send this signal to 3 jobs?" in again
    assert ">[7]</textarea>" in again
    assert value(conn, "select count(*) from mdm.aa_job_signal") == 0


def test_endpoint_confirmations_show_the_url_and_the_count(admin, conn):
    endpoint_id = only_endpoint(conn)
    events = [make_dead_delivery(conn, endpoint_id) for _ in range(3)]
    for verb, text in (
        ("replay-deliveries?", "Replay 3 dead deliveries?"),
        (f"replay-deliveries?event={events[0]}&", "Replay 1 dead delivery?"),
        (f"resend-delivery?event={events[0]}&", "Resend this delivery?"),
        ("enable-endpoint?", "Waiting deliveries 0"),
    ):
        page = admin.text(f"/act/{verb}endpoint={endpoint_id}")
        assert text in page
        assert "https://acme.example/..." in page
    form = opened(admin, "replay-deliveries", {"endpoint": endpoint_id})
    conn.execute("update mdm.aa_webhook_delivery set completed_at = now() where event_id = %s", [events[0]])
    assert "2 deliveries replayed. Skipped, because" in send_form(admin, "replay-deliveries", form)
    assert states(conn) == ["dlq", "pending", "pending"]


@pytest.mark.parametrize("verb", ["pause", "resume"])
def test_pause_that_was_not_shown_is_neither_shortened_nor_ended(admin, conn, verb):
    call(conn, "pause_kind", job_kind="reindex", until="2100-01-01", reason="deployment")
    form = opened(admin, verb, {"job_kind": "reindex", "hours": "1"})
    call(conn, "pause_kind", job_kind="reindex", reason="wrong prices")
    before = every_row(conn)
    page = admin.post(f"/act/{verb}", **form).text
    assert "reindex was paused meanwhile" in page
    assert "until resumed: wrong prices" in page
    assert every_row(conn) == before

    call(conn, "pause_kind", job_kind="reindex", until="2100-01-02", reason="deployment")
    form = opened(admin, verb, {"job_kind": "reindex", "hours": "1"})
    call(conn, "pause_kind", job_kind="reindex", until="2100-01-03", reason="deployment")
    before = every_row(conn)
    page = admin.post(f"/act/{verb}", **form).text
    assert "reindex was paused meanwhile" in page
    assert every_row(conn) == before
    said = send_form(admin, verb, hidden_fields(page), hours="1")
    assert ("reindex is paused for an hour." if verb == "pause" else "reindex was resumed.") in said


def pause_of(conn):
    query = "select paused_until::text, paused_reason from mdm.aa_job_kind where job_kind = 'reindex'"
    return conn.execute(query).fetchone()


@pytest.mark.parametrize("until", ["2100-01-01 00:00:00.123456Z", "infinity"])
def test_pause_keeps_its_end_when_its_reason_is_edited(admin, conn, until):
    call(conn, "pause_kind", job_kind="reindex", until=until, reason="deployment")
    end, _ = pause_of(conn)
    page = admin.get("/act/pause?job_kind=reindex").text
    [hours] = re.findall(r'<option value="(\w*)" selected>', page)
    assert "stays paused" in send_form(admin, "pause", hidden_fields(page), hours=hours, reason="release")
    assert pause_of(conn) == (end, "release")

    form = admin.form("/act/pause?job_kind=reindex")
    call(conn, "resume_kind", job_kind="reindex")
    assert "reindex is no longer paused" in admin.post("/act/pause", **form, hours=hours).text
    assert pause_of(conn) == (None, None)


@pytest.mark.parametrize("hours", ["same", "1"])
def test_pause_that_a_check_keeps_extending_can_be_changed(admin, conn, hours):
    extend = "select mdm.extend_pause('reindex', now() + %s::interval, 'a standby lags')"
    conn.execute(extend, ["2 min"])
    form = admin.form("/act/pause?job_kind=reindex")
    conn.execute(extend, ["3 min"])
    end, _ = pause_of(conn)
    send_form(admin, "pause", form, hours=hours, reason="repair")
    assert (pause_of(conn) == (end, "repair")) is (hours == "same")
    assert pause_of(conn)[1] == "repair"
