"""What the command's restarts keep and release: that after an interrupted task, and that as a supervisor."""

import os
import sys

import pytest

from celerykit import HANDLERS, all_jobs, fates
from factories.jobs import call
from procfs import is_running
from runnerkit import PATH, TERM, TESTS, eventually, jobrunner

pytestmark = pytest.mark.slow

THREADS = ("--concurrency", "3")
MANAGE = str(TESTS / "celerysite" / "manage.py")


def sitecustomize(folder, code):
    """Return a PYTHONPATH with which each interpreter starts by running this code."""
    folder.mkdir(parents=True)
    (folder / "sitecustomize.py").write_text(code)
    return os.pathsep.join([str(folder), PATH])


@pytest.fixture(autouse=True)
def own_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def tracing(tmp_path):
    """Like `opentelemetry-instrument` 0.59b0, it removes itself from the environment."""
    code = "import os; IS_TRACING = True; os.environ['PYTHONPATH'] = os.environ['PYTHONPATH'].partition(os.pathsep)[2]"
    return sitecustomize(tmp_path / "opentelemetry" / "instrumentation" / "auto_instrumentation", code)


@pytest.mark.parametrize("options", [(), ("--reload",)], ids=["plain", "reload"])
def test_time_limit_does_not_make_new_tasks_wait_for_a_long_one(site, conn, tmp_path, options):
    site.send(f"hold.delay({str(tmp_path / 'go')!r}); spin.apply_async(time_limit=0.2)")
    with site.runner(*THREADS, *options) as runner:
        eventually(lambda: ("spin", "dlq") in fates(conn) and "holding" in site.lines)
        site.send("mail.delay('next')")
        eventually(lambda: "next" in site.lines)
        (tmp_path / "go").touch()
        runner.signal(TERM)
        assert runner.end() == 0
        assert not runner.events("runner_waiting")
    assert fates(conn) == [("hold", "done"), ("spin", "dlq"), ("mail", "done")]


def test_drain_with_threads_keeps_its_summary_its_exit_code_and_the_applications_port(site, tmp_path):
    site.send("mail.delay('one'); mail.delay('two', fail=True)")
    with site.runner(*THREADS, "--drain", "--fail-on-dead", PREFORK_PORT="port", PREFORK_READY="yes") as runner:
        assert runner.end(120) == 1
        [summary] = [line for line in runner.out.splitlines() if line.startswith("done")]
        assert summary.startswith("done 1, failed 0,")
        assert "already in use" not in runner.log


def test_worker_signals_come_in_the_process_that_runs_the_tasks(site):
    site.send("sign.delay(); spin.apply_async(time_limit=0.5)")
    with site.runner(*THREADS, PREFORK_READY="yes") as runner:
        eventually(lambda: len(site.lines) == 3)
        first, second = (line.split()[1] for line in site.lines if line.startswith("worker_ready"))
        eventually(lambda: not is_running(int(first)))
        runner.signal(TERM)
        assert runner.end() == 0
    expected = [f"worker_ready {first}", f"signed {first}", f"worker_ready {second}", f"worker_shutdown {second}"]
    assert site.lines == expected


def test_cancelled_task_in_a_blocking_call_does_not_get_its_neighbour_killed(site, conn, tmp_path):
    site.send(f"nap.delay(600); hold.delay({str(tmp_path / 'go')!r})")
    with site.runner(*THREADS, "--grace", "0.2") as runner:
        eventually(lambda: len(site.lines) == 2)
        call(conn, "stop_job", job_id=all_jobs(conn)[0]["id"])
        eventually(lambda: runner.events("runner_waiting"))  # long after the grace period
        (tmp_path / "go").touch()
        eventually(lambda: ("hold", "done") in fates(conn))
        assert not runner.events("process_killed")


def test_cancelled_task_that_holds_the_gil_does_not_get_its_neighbour_killed(site, conn, tmp_path):
    site.send(f"hold.delay({str(tmp_path / 'go')!r})")
    with site.runner(*THREADS, "--grace", "0.2") as runner:
        eventually(lambda: site.lines == ["holding"])
        site.send("freeze.delay(5)")
        eventually(lambda: "frozen" in site.lines)
        call(conn, "stop_job", job_id=all_jobs(conn)[1]["id"])
        (tmp_path / "go").touch()
        eventually(lambda: fates(conn)[0][1] in ("done", "dlq"))
        assert fates(conn)[0] == ("hold", "done")
        assert not runner.events("process_killed")


def test_runner_whose_port_a_supervisor_would_take_stays_alone_and_says_when_it_waits(site, conn, tmp_path):
    code = "import socket; port = socket.create_server('port', family=socket.AF_UNIX)"
    site.send(f"hold.delay({str(tmp_path / 'go')!r}); sign.delay(); spin.apply_async(time_limit=0.5)")
    with site.runner(*THREADS, PYTHONPATH=sitecustomize(tmp_path / "site", code)) as runner:
        [line] = eventually(lambda: runner.events("runner_waiting"))
        assert "no job starts until the running ones have ended" in line
        assert sorted(site.lines) == ["holding", f"signed {runner.pid}"]


def test_restart_releases_the_lock_of_a_c_library(site, conn, tmp_path):
    (tmp_path / "lock").touch()
    site.send("lock.apply_async(['lock', 600], time_limit=0.5); lock.delay('lock', 0)")
    site.drain()
    assert fates(conn) == [("lock", "dlq"), ("lock", "done")]


def test_restart_keeps_a_lock_that_the_command_was_started_with(site, conn, tmp_path):
    site.send("spin.apply_async(time_limit=0.2); lock.delay('lock', 0)")
    start = ("--no-fork", "lock", sys.executable, "-m", "jobrunner", *HANDLERS, "--drain")
    with jobrunner(site.login("worker"), *start, program="flock", PREFORK_LOG=str(site.log)) as runner:
        assert runner.end(120) == 0
    assert "BlockingIOError" in all_jobs(conn)[1]["last_error"]


@pytest.mark.parametrize("options", [(), THREADS, ("--processes", "1"), ("--reload",)], ids=" ".join)
def test_tracing_goes_on_after_a_time_limit(site, tracing, options):
    site.send("spin.apply_async(time_limit=0.2); traced.delay()")
    site.drain(*options, PYTHONPATH=tracing)
    assert site.lines == ["traced True"]


def test_manage_py_with_threads_becomes_a_supervisor(fresh_dsn, connect):
    def manage(*arguments):
        with jobrunner("dbname=absent", MANAGE, *arguments, program=sys.executable, SITE_DSN=fresh_dsn) as command:
            assert command.end(120) == 0
            return command.log

    manage("migrate")
    manage("shell", "-c", "from store.tasks import total; total.delay([])")
    log = manage("jobrunner", *THREADS, "--drain", "--log-level", "info", "--skip-checks")
    assert log.count("supervisor_started") == log.count("runner_started") == 1
    assert fates(connect(dsn=fresh_dsn)) == [("store.tasks.total", "done")]
