"""What real commands report about incidents."""

from __future__ import annotations

import json
import subprocess
import sys

from devkit.demo.ports import free_port
from factories.jobs import age, claim_one, enqueue, make_job, make_kind, make_tenant
from incli import run
from runnerkit import eventually, jobrunner, options
from scraped import get


def test_job_that_dies_with_its_runner_is_logged_and_counted(conn, dsn):
    make_kind(conn, "noop", max_attempts=1)
    job_id = enqueue(conn, "noop")
    age(conn, claim_one(conn, "noop")["id"])
    port = free_port()
    with jobrunner(dsn, *options(["noop"], f"--metrics-port={port}")) as command:
        [death] = eventually(lambda: command.events("job_dead"))
        assert f"job_id={job_id} job_kind=noop" in death
        assert 'mdm_jobs_attempts_total{kind="noop",outcome="dlq"} 1.0' in get(port, "/metrics")[1]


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
from jobrunner import logs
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
