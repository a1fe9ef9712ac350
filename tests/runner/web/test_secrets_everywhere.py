"""A value that a kind redacts, or that is part of a webhook's URL, is on no surface that an operator can read.

A new function, view, page or command fails this test until it is read here, or has a reason not to be.
"""

from urllib.parse import urlsplit

import pytest
from psycopg.types.json import Jsonb

import scraped
from browser import ADMIN, Browser
from devkit.demo.hooks import answer, hooks
from devkit.demo.ports import free_port
from factories.jobs import call, claim_one, enqueue, fail, make_kind, make_tenant, rows, value
from factories.outbox import make_endpoint, make_event
from runnerkit import TERM, eventually, jobrunner, run
from surfaces import command_texts, page_texts, sql_texts

pytestmark = pytest.mark.slow

SECRET = "zq7kx9vw4jh2mb8ry5tn3gp6cd1fs0lu"
URL_PARTS = ("wx5hq8zk2vj7", "pm4yt9gr6nb3", "kd7sf2xc8qw5", "hv3jz6mk9yp4")
FRAGMENTS = {whole[start : start + 8] for whole in (SECRET, *URL_PARTS) for start in range(len(whole) - 7)}
KINDS = [
    "call_out", "validate", "query", "run_program", "repeat_step", "overlong_signal", "overlong_step", "answer",
    "snooze", "throttle", "block", "flow", "reject_signal", "time_out", "linger", "go_on", "welcome",
]  # fmt: skip

REASONS = {
    "A worker gets the real job": "claim_job fail_job release_job yield_job run_sql_job_step try_finish_job",
    "A producer gets real results, names and values": (
        "get_job get_jobs get_job_wait get_signal get_signal_decimals get_django_task"
    ),
    "It needs pg_cron, and reads no job": "schedule_cleanup unschedule_cleanup _check_cron _cron_entries",
    "It only transforms its arguments, or reads attributes": (
        "_default_search_vector _search_vector _spellings_of_word _truncated_search_vector folded_vector "
        "searchable_keys_for_writer visible_url"
    ),
    "It only stores what it is given": (
        "enqueue_email send_email "
        "enqueue_celery_task put_value add_value_part declare_job_kind declare_shared_limit describe_application "
        "describe_handler set_schedule alter_schedule pause_schedule resume_schedule drop_schedule run_schedule "
        "set_app_schedule change_app_schedule run_app_schedule create_tenant drop_shared_limit set_retention"
    ),
}
COMMAND_REASONS = {
    "It reads no job": ["migrate", "uninstall", "enqueue", "import", "imports show", "imports rejects"],
    "Its pages or metrics are read directly": ["web", "exporter"],
}
SETTLED = """
    select count(*) = 2 and exists (select from mdm.aa_webhook_delivery where last_error is not null)
      and not exists (
        select
        from mdm.aa_job
        where job_kind <> 'outbox_dispatch'
          and (status = 'running' or (status = 'pending' and last_error is null and available_at < now() + '1 minute'
            and job_kind not in ('throttle', 'block'))))
      and not exists (select from mdm.aa_job_wait where state = 'open' and name !~ '^(last|answer) ')
    from mdm.aa_job_wait
    where state = 'open'"""


def quote_the_url(request):
    parts = urlsplit(request.path)
    pieces = [*parts.path.split("/"), *(pair.partition("=")[2] for pair in parts.query.split("&"))]
    answer(404, f"no webhooks for {' or '.join(pieces)} of {URL_PARTS[0]}:{URL_PARTS[1]}".encode())(request)


def play(dsn, conn, records):
    """Run the handlers and post a webhook. Return the runner's log and metrics."""
    tenant, port = make_tenant(conn, "Acme"), free_port()
    environ = {"RECORDS": str(records), "JOBRUNNER_WEBHOOK_ALLOW": "127.0.0.1"}
    code, _, err = run(dsn, "kinds", "--register", "--handlers", "handlers.indiscreet", **environ)
    assert code == 0, err
    call(conn, "set_shared_limit", name="api", settings='{"max_running": 5}')
    make_kind(conn, "answer", shared_limit="api")
    with hooks() as receiver:
        path = f"/webhooks/{URL_PARTS[2]}?token={URL_PARTS[3]}&v=2"
        receiver.answers[path] = quote_the_url
        make_endpoint(conn, tenant, receiver.url(path, f"{URL_PARTS[0]}:{URL_PARTS[1]}@127.0.0.1"))
        make_event(conn, tenant)
        for number, kind in enumerate([*KINDS, "throttle", "block"]):
            payload = {"token": SECRET} | ({"url": f"http://127.0.0.1:{port}"} if kind == "call_out" else {})
            keys = {"idempotency_key": f"{number} {SECRET}", "lock_key": f"{kind} {SECRET}"}
            enqueue(conn, kind, payload, tenant_id=tenant, **keys)
        for signal in ("first", "consent"):
            call(conn, "send_signal", key=f"{signal} {SECRET}", tenant_id=tenant)
        kinds = ",".join([*KINDS, "child", "mourn", "outbox_dispatch"])
        options = ["--kinds", kinds, "--log-level", "debug", "--metrics-port", str(port)]
        with jobrunner(dsn, "--handlers", "handlers.indiscreet", *options, **environ) as runner:
            eventually(lambda: runner.process.poll() is not None or value(conn, SETTLED), 60)
            metrics = scraped.get(port, "/metrics")[1]
            runner.signal(TERM)
            assert runner.end() == 0
            return runner.log, metrics


def leave_orphans(conn):
    """Let retention delete a workflow, which leaves its signal in the audit log, and a dead child."""
    conn.execute("update mdm.aa_job set completed_at = '2000-01-01' where job_kind = 'welcome' and status = 'done'")
    call(conn, "purge_jobs")
    assert value(conn, "select count(*) from mdm.aa_job where job_kind = 'welcome'") == 0
    assert value(conn, "select status from mdm.aa_job where idempotency_key = %s", f"welcome {SECRET}") == "dlq"


def leave_mails(conn, tenant):
    """Leave a dead mail and a discarded one, with a secret in each field that their kind redacts."""
    secrets = {
        "text": SECRET,
        "html": f"<p>{SECRET}</p>",
        "unsubscribe_url": f"https://example.org/{SECRET}",
        "headers": {"X-Token": SECRET},
        "attachments": [{"filename": f"{SECRET}.txt", "content_type": "text/plain", "content": SECRET}],
    }
    assert set(secrets) == set(value(conn, "select redact from mdm.v_job_kind where job_kind = 'email_send'"))
    mail = Jsonb({"to": ["ada@example.org"], "subject": "Welcome", **secrets})
    for key in ("dead mail", "discarded mail"):
        job_id = value(conn, "select mdm.enqueue_email(%s, %s, %s)", tenant, mail, Jsonb({"idempotency_key": key}))
        fail(conn, claim_one(conn, "email_send"), f"554 refused {SECRET}", retryable=False)
    call(conn, "discard_job", job_id=job_id)


def sql_arguments(jobs, tenant, endpoint):
    ids = [job["id"] for job in jobs]
    new = {"job_kind": "child"}
    return {
        **{name: ["it"] for name in ("reason", "key", "address", "text", "runner_id", "worker_id", "lock_key")},
        "job_id": ids, "job_ids": [tuple(ids)], "job_kind": ["flow"], "kinds": [("flow",)], "tenant": ["Acme"],
        "tenant_id": [str(tenant)], "endpoint_id": [str(endpoint)], "name": ["throttle"], "names": [("it",)],
        "task_ids": [("it",)], "jobs": [[new]], "then": [new], "settings": [{}], "cron": ["5 * * * *"],
        "filter": [{"tenant_id": str(tenant)}], "status": ["pending", "running", "dlq"], "place": ["due"],
        "action": ["stop", "discard", "replay"], "question": ["claimed", "scheduled"], "xmax": [1], "bound": [None],
        "since": ["-infinity"], "until": ["infinity"], "dry_run": [True, False],
        "explain_correction.key": ["#1.1"], "signal_job.options": [{}, {"key": "#4.1"}, {"replace": True}],
        "show_key.key": [f"{jobs[0]['idempotency_key']}"], "count_affected_children.action": ["stop"],
        "_redact.value": [{}], "_redact.keys": [()], "_redact.level": [0],
        "lock_unchanged_job.completed_at": [job["completed_at"] for job in jobs if job["completed_at"]][:1],
        "list_emails.address": [None], "set_default_rate_limits.rps": [1], "set_shared_limit.name": ["api"],
    }  # fmt: skip


def commands(jobs, endpoint):
    by_kind = {job["job_kind"]: job["id"] for job in jobs}
    dead = [job["id"] for job in jobs if job["status"] == "dlq"]
    return [
        *(f"{command} {job['id']}" for command in ("explain", "jobs show") for job in jobs),
        *(f"dlq show {job_id}" for job_id in dead),
        *("status", "top --every 1m", "doctor", "kinds", "limit throttle", "cool-downs", "imports list"),
        *("jobs list", "jobs search --kind child", "jobs search --kind flow", "dlq list", "dlq list --group"),
        *("webhooks list", "webhooks dead", f"webhooks deliveries {endpoint}", f"webhooks enable {endpoint}"),
        *(f"webhooks replay {endpoint} --yes", f"webhooks resend {endpoint} --since 1h --yes"),
        *("pause flow", "resume flow", "recover --all --yes", "jobs retry --kind snooze --yes"),
        *(f"signal --awaited-by {by_kind['linger']}", f"dlq replay {dead[0]}", f"dlq discard {dead[1]} --yes"),
        *(f"cancel {by_kind['flow']} --yes", f"stop {by_kind['snooze']} --yes", "cool-downs throttle --end"),
        *("jobs cancel --kind throttle --yes", "jobs stop --kind block --yes"),
    ]


def leaks(texts):
    """Return a sample for each surface that has eight characters of a secret in a row."""
    found = {}
    for name, text in texts:
        if places := [text.find(fragment) for fragment in FRAGMENTS if fragment in text]:
            found[name] = text[max(min(places) - 100, 0) : min(places) + 50]
    return found


def test_no_surface_shows_a_secret(guarded, conn, dashboard, tmp_path):
    dsn = guarded.dsn()
    log, metrics = play(dsn, conn, tmp_path)
    leave_orphans(conn)
    leave_mails(conn, value(conn, "select tenant_id from mdm.aa_webhook_endpoint"))
    # An old backlog brings out the warnings.
    conn.execute("update mdm.aa_job_kind set warn_after = '1 second' where job_kind = any (%s)", [KINDS])
    conn.execute("update mdm.aa_job_cool_down set started_at = started_at - interval '1 day'")
    jobs = rows(conn, "select id, job_kind, status, idempotency_key, completed_at from mdm.aa_job order by id")
    [endpoint] = rows(conn, "select id, tenant_id from mdm.aa_webhook_endpoint")
    arguments = sql_arguments(jobs, endpoint["tenant_id"], endpoint["id"])
    exempt = " ".join(REASONS.values()).split()

    texts = [
        ("log", log),
        ("metrics", metrics),
        *((name, (tmp_path / name).read_text()) for name in ("spans", "sentry")),
    ]
    texts += sql_texts(conn, arguments, exempt)
    texts += page_texts(Browser(dashboard).log_in(ADMIN), "/", *(f"/jobs/{job['id']}" for job in jobs))
    texts += command_texts(dsn, commands(jobs, endpoint["id"]), [*each for each in COMMAND_REASONS.values()])
    texts += [("audit of deletions", str(rows(conn, "select * from mdm.v_job_audit")))]
    assert leaks(texts) == {}

    masked = {name for name, text in texts if "[redacted]" in text}
    assert masked >= {"log", "spans", "sentry", "job_workflow", "job_timeline", "v_job_wait", "explain_job", "/dead"}
    assert any("dead mail" in text for name, text in texts if name == "v_job_dlq")
    assert "calling out" in dict(texts)["sentry"], "log lines stay among the breadcrumbs"
    assert "no webhooks for" in value(conn, "select string_agg(last_error, '') from mdm.aa_webhook_delivery")
