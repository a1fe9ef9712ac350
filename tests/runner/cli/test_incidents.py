"""What real commands report about incidents."""

import json
import subprocess
import sys

import pytest
from psycopg.conninfo import make_conninfo

from devkit.demo.ports import free_port
from factories.jobs import age, claim_one, enqueue, make_job, make_kind, make_tenant, status, value
from incli import run
from runnerkit import eventually, jobrunner, options, serving
from scraped import get


@pytest.mark.slow
def test_job_that_dies_with_its_runner_is_logged_and_counted(conn, dsn):
    make_kind(conn, "noop", max_attempts=1)
    job_id = enqueue(conn, "noop")
    age(conn, claim_one(conn, "noop")["id"])
    port = free_port()
    with jobrunner(dsn, *options(["noop"], f"--metrics-port={port}")) as command:
        [death] = eventually(lambda: command.events("job_dead"))
        assert f"job_id={job_id} job_kind=noop" in death
        assert 'mdm_jobs_attempts_total{kind="noop",outcome="dlq"} 1.0' in get(port, "/metrics")[1]


@pytest.mark.slow
def test_exporter_serves_due_jobs_and_warnings_without_a_runner(conn, dsn):
    enqueue(conn)
    conn.execute("update mdm.aa_job set created_at = now() - interval '2 min', available_at = now() - interval '2 min'")
    port = free_port()
    arguments = [sys.executable, "-m", "jobrunner", "exporter", f"--port={port}", f"--dsn={dsn}"]
    with subprocess.Popen(arguments, stdout=subprocess.PIPE, text=True) as exporter:
        try:
            assert "serving" in exporter.stdout.readline()
            warning = 'mdm_jobs_warning_no_runner{kind="reindex",tenant=""} 1.0'
            eventually(lambda: warning in get(port, "/metrics")[1])
            assert 'mdm_jobs_due{kind="reindex"} 1.0' in get(port, "/metrics")[1]
        finally:
            exporter.terminate()


def test_other_loggers_use_the_log_format():
    program = """import logging
from jobrunner.process import logs
logs.setup("json", logging.INFO)
with logs.kept():
    logger = logging.getLogger("shop")
logger.info("got %s", "a\\nb")
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    line = json.loads(done.stderr)
    assert (line["event"], line["message"]) == ("said", "got a\nb")


def test_json_output_escapes_terminal_controls(conn, dsn):
    text = "\x9b2J \u202e é"
    job_id = enqueue(conn, payload={"text": text})
    out = run(dsn, "jobs", "show", str(job_id), "--json")[1]
    assert out.strip().isprintable()
    assert json.loads(out)["payload"] == {"text": text}


def test_confirmation_names_the_tenant(conn, dsn):
    job_id = make_job(conn, "pending", tenant_id=make_tenant(conn, "acme"))["id"]
    assert "acme" in run(dsn, "stop", str(job_id))[1]


@pytest.mark.slow
@pytest.mark.new_sessions
def test_runner_that_cannot_get_connections_says_so(conn, dsn):
    def reported():
        return value(conn, "select count(refused_since) from mdm.aa_job_known_runner")

    login = make_conninfo(dsn, user="test_mdm_worker")
    handlers = {"reindex": lambda job, ctx: ctx.connection() and None, "index_sync": lambda job, ctx: None}
    try:
        with serving(login, handlers):
            first = enqueue(conn, "index_sync")
            eventually(lambda: status(conn, first) == "done")
            conn.execute("alter role test_mdm_worker connection limit 1")
            job_id = enqueue(conn)
            eventually(lambda: reported() and status(conn, job_id) == "running")
            assert "lacks connections" in run(dsn, "explain", str(job_id))[1]
            assert "CONNECTION LIMIT" in run(login, "doctor")[1]
            conn.execute("alter role test_mdm_worker connection limit -1")
            eventually(lambda: status(conn, job_id) == "done" and not reported())
    finally:
        conn.execute("alter role test_mdm_worker connection limit -1")


def test_strict_doctor_fails_on_a_warning(conn, dsn):
    monitor = make_conninfo(dsn, user="test_mdm_monitor")
    assert run(monitor, "doctor", "--strict")[0] == 0
    make_job(conn, "dlq")
    assert [run(monitor, "doctor", *options)[0] for options in ([], ["--strict"])] == [0, 1]


@pytest.mark.slow
def test_log_names_the_task_of_a_job_that_dies_with_its_runner(conn, dsn):
    make_kind(conn, "noop")
    make_kind(conn, "django.default", max_attempts=1)
    job_id = enqueue(conn, "django.default", {"django_task": "wiki.index"})
    age(conn, claim_one(conn, "django.default")["id"])
    with jobrunner(dsn, *options(["noop"])) as command:
        [death] = eventually(lambda: command.events("job_dead"))
    assert f"job_id={job_id} job_kind=django.default task=wiki.index" in death
