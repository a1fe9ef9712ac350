"""Details of the pages that would mislead an operator if they were wrong."""

import re

import pytest

from browser import ADMIN, Browser, confirm, href
from factories.jobs import call, claim_one, enqueue, fail, make_kind, make_tenant, value
from factories.waits import CHILD, resume, start_parent, stop_for_repair, wait
from jobrunner.web.mails import ADDRESS


@pytest.fixture
def admin(dashboard):
    return Browser(dashboard).log_in(ADMIN)


@pytest.mark.parametrize("address", ["bob@example.org", "o'neil+x=1@example.org", "bob@[127.0.0.1]"])
def test_address_is_found_however_it_was_copied(address):
    forms = ["{}", "{},", "{}.", "{};", "mailto:{}", "MAILTO:{}?subject=Hi", "Bob <{}>,", "({}).", '"{}"', "to={}"]
    assert {ADDRESS.fullmatch(form.format(address))[1] for form in forms} == {address}


def test_timeline_remembers_a_stop_for_a_repair(admin, conn):
    job_id = enqueue(conn)
    stop_for_repair(conn)
    call(conn, "stop_job", job_id=job_id)
    assert "Stopped for a repair" in admin.text(f"/jobs/{job_id}")
    call(conn, "replay_job", job_id=job_id)
    fail(conn, claim_one(conn), retryable=False)
    ends = re.findall("Stopped for a repair|Moved to the dead", admin.text(f"/jobs/{job_id}"))
    assert ends == ["Stopped for a repair", "Moved to the dead"]


def test_duration_of_a_cancelled_job_ends_with_its_death(admin, conn):
    job_id = enqueue(conn)
    fail(conn, claim_one(conn), retryable=False)
    conn.execute("update mdm.aa_job set claimed_at = now() - interval '1 day'")
    conn.execute("update mdm.aa_job_step set saved_at = (select claimed_at + interval '7 s' from mdm.aa_job)")
    call(conn, "stop_job", job_id=job_id)
    for path in ("/jobs", f"/jobs/{job_id}"):
        assert re.search(r" 7(\.0+)? ?s\b", admin.text(path))


def test_job_links_to_the_holder_of_its_lock_key(admin, conn):
    holder, waiting = (enqueue(conn, lock_key="<b>") for _ in range(2))
    claim_one(conn)
    assert href(admin, f"/jobs/{waiting}", f"job {holder}") == f"/jobs/{holder}"
    assert "<b>" not in admin.get(f"/jobs/{waiting}").text


def test_signal_form_warns_of_later_workflows_and_a_timeout_ends_the_wait(admin, conn):
    parent = start_parent(conn)
    wait(conn, parent, {"signal": "approved"}, timeout="1 hour")
    assert "also reaches workflows" in admin.text(f"/act/signal?job_id={parent['id']}&signal=approved")
    conn.execute("update mdm.aa_job_wait set deadline = now()")
    assert "Wait ended:" in admin.text(f"/jobs/{parent['id']}")


def test_long_error_ends_after_a_word_and_still_selects_its_group(admin, conn):
    enqueue(conn)
    fail(conn, claim_one(conn), "refused " * 50, retryable=False)
    assert "refused … " in admin.text("/dead")
    assert "1 job replayed" in confirm(admin, href(admin, "/dead", "Replay"))


def test_old_form_does_not_lift_a_newer_pause_of_a_schedule(admin, conn):
    call(conn, "set_schedule", name="nightly", cron="0 2 * * *", job_kind="reindex")
    call(conn, "pause_schedule", name="nightly")
    path = "/act/resume-schedule?schedule=nightly"
    form = admin.form(path)
    call(conn, "resume_schedule", name="nightly")
    call(conn, "pause_schedule", name="nightly")
    assert "was paused meanwhile" in admin.post("/act/resume-schedule", **form).text
    assert value(conn, "select paused from mdm.aa_job_schedule")
    assert "was resumed" in confirm(admin, path)


def test_pause_of_a_kind_is_extended_with_its_reason(admin, conn):
    admin.post("/act/pause", job_kind="reindex", hours="1", reason="release")
    path = href(admin, "/kinds/reindex", "Change pause")
    assert 'name="reason" value="release"' in admin.get(path).text
    admin.post("/act/pause", **admin.form(path), hours="24", reason="release")
    assert value(conn, "select max(paused_until) > now() + interval '23 hours' from mdm.aa_job_kind")


def test_pages_name_what_still_holds_a_job_or_hides_it(admin, conn):
    job_id, tenant_id = enqueue(conn, available_at="2100-01-01Z"), make_tenant(conn)
    assert "is paused" not in admin.text(f"/act/run?job_id={job_id}")
    call(conn, "pause_kind", job_kind="reindex")
    for action in (f"run?job_id={job_id}", f"run?job_id={job_id},{enqueue(conn)}", f"retry?job_id={job_id}"):
        assert "The kind reindex is paused" in admin.text(f"/act/{action}")
    admin.post("/act/limit", job_kind="reindex", tenant=tenant_id, max_running="0")
    admin.post("/act/limit", job_kind="reindex", tenant=tenant_id, max_rate="5/s")
    assert "Its jobs are still held" in admin.text("/")
    assert "Upper and lower case must match." in admin.text("/jobs?last_error=vat")


def test_run_now_skips_a_job_that_was_discarded_meanwhile(admin, conn):
    job_id = enqueue(conn, available_at="2100-01-01Z")
    form = admin.form(f"/act/run?job_id={job_id}")
    call(conn, "discard_job", job_id=job_id)
    assert admin.post("/act/run", **form).status_code == 303
    assert f"Skipped: no job {job_id}." in admin.text("/")


def test_refusals_name_no_sql_function(admin, conn):
    kind = make_kind(conn, "export")
    call(conn, "set_schedule", name="nightly", cron="0 2 * * *", job_kind=kind)
    call(conn, "alter_schedule", name="nightly", settings={"overlap": False})
    first, second = (admin.form("/act/run-schedule?schedule=nightly") for _ in range(2))
    admin.post("/act/run-schedule", **first)
    assert "Wait for it, or cancel it." in admin.post("/act/run-schedule", **second).text
    call(conn, "stop_job", job_id=value(conn, "select id from mdm.aa_job"))
    assert "use Pause" in admin.post("/act/limit-kind", job_kind=kind, max_rate="0/s").text
    make_kind(conn, kind, enabled=False)
    answer = admin.post("/act/run-schedule", schedule="nightly")
    assert answer.status_code == 400
    assert "its kind is disabled" in answer.text


def test_tenants_of_one_name_differ_in_schedules(admin, conn):
    tenants = [make_tenant(conn, name) for name in ("Acme", "Other", "Globex")]
    conn.execute("update mdm.aa_tenant set name = 'Acme' where name = 'Other'")
    for tenant_id in tenants:
        call(conn, "set_schedule", name="nightly", cron="0 2 * * *", job_kind="reindex", tenant_id=tenant_id)
    assert [str(each) in admin.text("/schedules") for each in tenants] == [True, True, False]


def test_replay_asks_again_after_each_child_that_a_colleague_discards(admin, conn):
    wait(conn, start_parent(conn), CHILD, CHILD)
    child_ids = [stop_for_repair(conn) for _ in range(2)]
    for child_id in child_ids:
        call(conn, "stop_job", job_id=child_id)
    parent, _ = resume(conn)
    fail(conn, parent, retryable=False)
    path = f"/act/replay?job_id={parent['id']}"
    for child_id in child_ids:
        form = admin.form(path)
        call(conn, "discard_job", job_id=child_id)
        assert "would now have another effect" in admin.post("/act/replay", **form).text
    assert f"children {child_ids[0]}, {child_ids[1]} no longer exist" in admin.text(path)
    assert "1 job replayed" in confirm(admin, path)
