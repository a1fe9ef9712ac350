"""What operators see of a mail: list_emails, and the server's reply in the job's history."""

import re

import pytest

from factories.dashboard import bind
from factories.jobs import call, claim_one, enqueue, fail, make_kind, make_tenant, refused, rows, value
from factories.mails import ADA, BOB, BODY, SUBJECT, queue, record, send, suppress
from servers.cluster import ROOT


@pytest.fixture
def monitor(connect):
    return connect(role="mdm_monitor")


def listed(conn, *columns, **which):
    return [tuple(row[column] for column in columns) for row in call(conn, "list_emails", **which)]


def everything_shown(monitor, job_id):
    shown = [call(monitor, name, job_id=job_id) for name in ("list_emails", "job_timeline", "find_entries", "show_job")]
    return str([shown, rows(monitor, "select * from mdm.v_job_history where job_id = %s", job_id)]).lower()


def test_address_is_found_in_any_case_with_the_newest_mail_first(conn, monitor, tenant):
    first = send(conn, tenant, {ADA: "250 OK", BOB: "250 OK"})
    second = send(conn, tenant, {ADA.upper(): "550 unknown user"})
    assert listed(monitor, "job_id", "job_status", "subject", "status", "error", address=ADA.lower()) == [
        (second, "dlq", SUBJECT, "failed", "550 unknown user"),
        (first, "done", SUBJECT, "sent", None),
    ]
    assert listed(monitor, "job_id", address=ADA, limit=1) == [(second,)]
    assert listed(monitor, "job_id", address="%@example.org") == []
    times = "select coalesce(sent_at, created_at) from mdm.aa_email_log where recipient <> %s order by job_id desc"
    assert listed(monitor, "at", address=ADA) == conn.execute(times, [BOB]).fetchall()


def test_job_lists_each_recipient_once_also_before_it_is_tried(conn, monitor, tenant):
    to = [ADA, {"address": BOB, "name": "Bob"}, ADA.lower(), BOB.upper(), {"name": "no address"}]
    job_id = enqueue(conn, "email_send", tenant_id=tenant, payload={"to": to, "subject": SUBJECT})
    record(conn, claim_one(conn, "email_send"), ADA, "250 OK")
    found = listed(monitor, "recipient", "subject", "status", job_id=job_id)
    assert [(to.lower(), *rest) for to, *rest in found] == [(ADA.lower(), SUBJECT, "sent"), (BOB, SUBJECT, "unsent")]
    assert listed(monitor, "status", job_id=enqueue(conn, "reindex", payload={"to": [ADA]})) == []


def test_suppression_is_the_current_one_of_the_mails_tenant(conn, monitor, tenant):
    suppress(conn, None, ADA, "")
    send(conn, tenant, {ADA: "250 OK"})
    assert listed(monitor, "status", "suppression", address=ADA) == [("suppressed", "")]
    suppress(conn, tenant, ADA, "complaint")
    assert listed(monitor, "suppression", address=ADA) == [("complaint",)]
    conn.execute("delete from mdm.aa_email_suppression")
    suppress(conn, make_tenant(conn, "other"), ADA, "theirs")
    assert listed(monitor, "status", "suppression", address=ADA) == [("suppressed", None)]


def test_suppression_is_found_without_a_mail(conn, monitor, tenant):
    suppress(conn, tenant, ADA.upper(), "complaint")
    suppress(conn, None, ADA, "bounce")
    suppress(conn, make_tenant(conn, "other"), ADA, "theirs")
    assert [row["tenant_id"] for row in call(monitor, "find_suppressions", address=ADA, tenant_id=tenant)] == [
        None,
        tenant,
    ]
    assert call(monitor, "find_suppressions", address=BOB) == []


@pytest.mark.parametrize("address", [ADA, "A.b+c=d$^{x}|'*?@Example.org"])
def test_job_search_finds_a_whole_address_in_any_case(conn, monitor, tenant, address):
    job_id = queue(conn, tenant, address)
    for text, found in ((address.swapcase(), [job_id]), (address[1:], []), (address[:-4] + "_org", [])):
        assert [row["job_id"] for row in call(monitor, "search_jobs", filter={"text": text})] == found, text


def test_bound_login_sees_only_the_mail_of_its_tenants(conn, monitor, tenant):
    other = make_tenant(conn, "other")
    ours, theirs = (send(conn, each, {ADA: "250 OK"}) for each in (tenant, other))
    queued = enqueue(conn, "email_send", tenant_id=other, payload={"to": [ADA]})
    conn.execute("insert into mdm.aa_email_log (job_id, recipient, status) values (-1, %s, 'failed')", [ADA])
    assert listed(monitor, "job_id", "tenant_name", address=ADA, tenant_id=other) == [(theirs, "other")]
    bind(conn, value(monitor, "select session_user"), tenant)
    assert listed(monitor, "job_id", address=ADA) == [(ours,)]
    for which in ({"job_id": theirs}, {"job_id": queued}, {"address": ADA, "tenant_id": other}):
        assert listed(monitor, "job_id", **which) == []


def log_platform_mail(conn, tenant, job_id):
    conn.execute(
        """insert into mdm.aa_email_log (tenant_id, job_id, recipient, status, error)
           values (%s, %s, %s, 'failed', 'theirs')""",
        [tenant, job_id, ADA],
    )


def test_platforms_own_row_without_a_job_is_left_out(conn, monitor, tenant):
    log_platform_mail(conn, tenant, None)
    assert listed(monitor, "job_id", address=ADA) == []


def test_platforms_own_row_is_not_matched_with_a_job_of_another_kind(conn, monitor, tenant):
    unrelated = enqueue(conn, "reindex", tenant_id=tenant)
    log_platform_mail(conn, tenant, unrelated)
    assert listed(monitor, "job_id", "job_status", "error", address=ADA) == [(unrelated, None, None)]


def test_replies_are_shown_without_the_redacted_values_that_they_quote(conn, monitor, tenant):
    job_id = send(conn, tenant, {ADA: f"250 queued as 4F2 ({BODY})", BOB: f"550 spam: {BODY}", "cy@x.org": "250 Q9"})
    suppress(conn, tenant, BOB, f"spam: {BODY}")
    assert listed(monitor, "error", "suppression", job_id=job_id) == [
        (None, None),
        ("550 spam: [redacted]", "spam: [redacted]"),
        (None, None),
    ]
    replies = [row["detail"] for row in call(monitor, "job_timeline", job_id=job_id) if row["event"] == "email_sent"]
    assert replies == ["250 queued as 4F2 ([redacted])", "250 Q9"]
    assert BODY.lower() not in everything_shown(monitor, job_id)


@pytest.mark.slow
def test_partial_timeline_of_a_mail_in_a_backlog_has_the_redacted_replies(conn, monitor, tenant):
    job_id = send(conn, tenant, {ADA: f"250 {BODY}", BOB: f"250 OK {BODY}"})
    conn.execute("update mdm.aa_job set created_at = created_at - interval '1h', available_at = now() - interval '1h'")
    conn.execute(
        """insert into mdm.aa_audit_log (occurred_at, action, actor_principal_id, session_role, object_type, object_id)
           select occurred_at - interval '30 min', 'job_done', actor_principal_id, session_role, 'job', '0'
           from mdm.aa_audit_log, generate_series(1, 50001)
           where action = 'email_sent'"""
    )
    events = call(monitor, "job_timeline", job_id=job_id)
    assert events[-1]["event"] == "partial"
    assert [row["detail"] for row in events if row["event"] == "email_sent"] == ["250 [redacted]", "250 OK [redacted]"]


@pytest.mark.parametrize(("key", "secret"), [("Subject", SUBJECT), ("TO", ADA)])
def test_key_that_is_redacted_later_is_hidden_everywhere(conn, monitor, tenant, key, secret):
    quote = f"<{ADA.lower()}> <{ADA.upper()}> {SUBJECT}"
    job_ids = [send(conn, tenant, {ADA: f"{code} {quote}"}) for code in (250, 550)]
    job_ids.append(enqueue(conn, "email_send", tenant_id=tenant, payload={"to": [ADA], "subject": SUBJECT}))
    suppress(conn, tenant, ADA, quote)
    assert all(secret.lower() in everything_shown(monitor, job_id) for job_id in job_ids)
    make_kind(conn, "email_send", redact=[key])
    assert not any(secret.lower() in everything_shown(monitor, job_id) for job_id in job_ids)
    call(conn, "discard_job", job_id=job_ids[1])
    assert listed(monitor, "status", "suppression", job_id=job_ids[1]) == [("failed", "[redacted]")]
    assert secret.lower() not in everything_shown(monitor, job_ids[1])


@pytest.mark.parametrize("key", ["to", "address"])
def test_search_for_a_redacted_address_is_refused_whether_it_has_mail_or_not(conn, monitor, tenant, key):
    job_id = send(conn, tenant, {ADA: "250 OK"})
    make_kind(conn, "email_send", redact=[key])
    for address in (ADA, BOB):
        with refused("MJ007"):
            call(monitor, "list_emails", address=address)
    assert listed(monitor, "recipient", "status", job_id=job_id) == [("[redacted]", "sent")]


def test_suppression_does_not_show_the_hidden_subject_of_another_mail(conn, monitor, tenant):
    job_id = send(conn, tenant, {ADA: "250 OK"})
    suppress(conn, tenant, ADA, "550 refused: Your diagnosis")
    make_kind(conn, "email_send", redact=["subject"])
    assert listed(monitor, "suppression", job_id=job_id) == [("[redacted]",)]


def test_mail_outlasts_its_job_without_the_error(conn, monitor, tenant):
    job_id = send(conn, tenant, {ADA: f"550 {BODY}"})
    suppress(conn, tenant, ADA, "bounce")
    call(conn, "discard_job", job_id=job_id)
    for which in ({"address": ADA}, {"job_id": job_id}):
        found = listed(monitor, "job_status", "subject", "status", "error", "suppression", **which)
        assert found == [(None, SUBJECT, "failed", None, "bounce")]


@pytest.mark.parametrize("which", [{"address": None}, {"address": ADA, "job_id": 1}, {"address": ADA, "limit": 0}])
def test_invalid_arguments_are_refused(monitor, which):
    with refused("MJ005"):
        call(monitor, "list_emails", **which)


@pytest.mark.parametrize("change", ["drop created_at", "alter created_at type timestamp using '2020-01-01 12:00'"])
def test_platforms_tables_need_no_time_or_reason(conn, tenant, change):
    job_id = send(conn, tenant, {ADA: "550 unknown user"})
    suppress(conn, tenant, ADA, "bounce")
    with conn.transaction(force_rollback=True):
        conn.execute(f"alter table mdm.aa_email_log {change}; alter table mdm.aa_email_suppression drop reason")
        enqueued_at = value(conn, "select created_at from mdm.aa_job where id = %s", job_id)
        assert listed(conn, "at", "suppression", address=ADA) == [(enqueued_at, "")]


def guide(containing):
    page = (ROOT / "docs/built-in-jobs/email-support.md").read_text(encoding="utf-8")
    [block] = [block for block in re.findall(r"```\w+\n(.*?)```", page, re.DOTALL) if containing in block]
    return "\n".join(re.findall(r"^mdm[=-]> (.*)", block, re.MULTILINE)) or block


def test_replay_of_a_sent_mail_warns_against_copying_its_redacted_payload(conn, tenant):
    job_id = send(conn, tenant, {ADA: "250 OK"})
    with pytest.raises(Exception, match=r'Do not copy a payload that shows "\[redacted\]"'):
        call(conn, "replay_job", job_id=job_id)


def test_guide_sends_the_original_body_again(conn, tenant):
    job_id = send(conn, tenant, {ADA: "250 OK"})
    value(conn, guide("new_job_id").replace(":job_id", str(job_id)))
    assert claim_one(conn, "email_send")["payload"] == {"to": [BOB], "subject": SUBJECT, "text": BODY}


def test_guides_retentions_remove_every_copy_of_an_address_but_its_suppression(conn, tenant):
    def holders():
        tables = value(conn, "select array_agg(tablename::text) from pg_tables where schemaname = 'mdm'")
        return {name for name in tables if rows(conn, f"select from mdm.{name} t where t::text ilike %s", f"%{ADA}%")}

    def after_days(days):
        ago = f"interval '{days} days'"
        conn.execute(f"update mdm.aa_job set created_at = created_at - {ago}, completed_at = completed_at - {ago}")
        conn.execute(f"update mdm.aa_email_log set created_at = created_at - {ago}, sent_at = sent_at - {ago}")
        conn.execute(f"update mdm.aa_audit_log set occurred_at = occurred_at - {ago}")
        conn.execute("call mdm.cleanup_jobs()")
        return holders()

    send(conn, tenant, {ADA: f"250 OK {ADA}"})
    call(conn, "send_email", tenant_id=tenant, to=[ADA], subject=SUBJECT, text=BODY, idempotency_key=ADA)
    fail(conn, claim_one(conn, "email_send"), f"{ADA}: 550", retryable=False)
    suppress(conn, tenant, ADA, "bounce")
    logs = {"aa_email_log", "aa_audit_log", "aa_email_suppression"}
    assert holders() == {"aa_job", "aa_job_step", *logs}
    conn.execute(guide("retention_dlq"))
    assert after_days(31) == logs
    assert after_days(91) == {"aa_email_suppression"}
