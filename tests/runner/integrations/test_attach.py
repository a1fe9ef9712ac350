"""Frameworks are attached whenever the application imports them. Each program needs an interpreter of its own."""

import subprocess
import sys
import threading
from importlib import import_module
from importlib.util import find_spec

import pytest

from factories.jobs import call, enqueue, job, make_kind, value
from jobrunner.integrations.imports import ImportHooks
from orms import url_of
from runnerkit import eventually

MODELS = """
from sqlalchemy import create_engine, text
from sqlalchemy.orm import sessionmaker
Session = sessionmaker(create_engine({url!r}))
"""
HANDLER = """
import asyncio, sys, psycopg
from jobrunner import Jobs
lazy from models import Session, text

jobs = Jobs()

@jobs.handler("bill")
def bill(job, ctx):
    with Session.begin() as session:
        session.execute(text("select 1"))
        ctx.step("invoice", lambda: session.execute(text("insert into invoice values (1)")).rowcount)
        if job.attempts == 1:
            raise ConnectionError
"""
RUN_DUE = """
from jobrunner.testing import run_due
with psycopg.connect(sys.argv[1]) as conn:
    run_due(conn, jobs, raise_errors=False)
"""
RUNNING = """
async def main():
    async with jobs.running(sys.argv[1]):
        with psycopg.connect(sys.argv[1], autocommit=True) as conn:
            while conn.execute("select 1 from mdm.aa_job where status = 'running' or attempts = 0").fetchone():
                await asyncio.sleep(0.02)
asyncio.run(main())
"""
BESIDE_A_LISTENER = """
import threading
from sqlalchemy import event
has_begun, may_end = threading.Event(), threading.Event()

def commit():
    with Session() as session:
        session.execute(text("insert into invoice values (7)"))
        session.commit()
        print("committed")

@event.listens_for(Session, "after_commit")
def linger(session):
    has_begun.set()
    may_end.wait()

other = threading.Thread(target=commit, daemon=True)
other.start()
has_begun.wait()
"""
IN_A_LISTENER = """
import sys
from sqlalchemy import Column, Integer, event
from sqlalchemy.orm import declarative_base
from models import Session, text

class Invoice(declarative_base()):
    __tablename__ = "invoice"
    total = Column(Integer, primary_key=True)

@event.listens_for(Session, "before_flush")
def enqueue(session, *_):
    from jobrunner import Jobs
    from jobrunner.testing import eager
    with eager():
        Jobs().handler("bill")(lambda job, ctx: print("ran")).enqueue(session)

with Session.begin() as session:
    session.add(Invoice(total=1))
"""


@pytest.fixture
def python(conn, dsn, tmp_path):
    conn.execute("create table invoice (total int)")
    make_kind(conn, "bill", base_delay="1 hour")
    (tmp_path / "models.py").write_text(MODELS.format(url=url_of(dsn).render_as_string()), encoding="utf-8")

    def run(program):
        done = subprocess.run([sys.executable, "-c", program, dsn], cwd=tmp_path, capture_output=True, text=True)
        assert done.returncode == 0, done.stderr
        return done.stdout

    return run


def assert_retry_stops(python, conn, job_id):
    if job(conn, job_id)["status"] == "pending":
        call(conn, "run_job_now", job_id=job_id)
        python(HANDLER + RUN_DUE)
    assert job(conn, job_id)["last_error"].startswith("Contradiction: step 'invoice' wrote")


@pytest.mark.slow
@pytest.mark.parametrize("runs", [RUNNING, RUN_DUE], ids=["runner", "run_due"])
def test_step_is_guarded_after_a_late_import(python, conn, runs):
    job_id = enqueue(conn, "bill")
    python(HANDLER + runs)
    assert_retry_stops(python, conn, job_id)


@pytest.mark.slow
def test_runner_starts_while_another_thread_is_in_a_listener(python, conn):
    job_id = enqueue(conn, "bill")
    assert python(HANDLER + BESIDE_A_LISTENER + RUNNING + "may_end.set(); other.join()") == "committed\n"
    assert_retry_stops(python, conn, job_id)


@pytest.mark.slow
def test_first_eager_job_runs_inside_a_listener_of_the_application(python, conn):
    assert python(IN_A_LISTENER) == "ran\n"
    assert value(conn, "select count(*) from invoice") == 1


@pytest.mark.slow
def test_runner_loads_no_framework(python):
    loaded = set(python(HANDLER + RUNNING + RUN_DUE + "print(*sys.modules)").split())
    assert "jobrunner.integrations.attach" in loaded
    assert not loaded & {"celery", "django", "flask", "gevent", "opentelemetry", "sentry_sdk", "sqlalchemy"}


@pytest.fixture
def install(tmp_path, monkeypatch):
    """Install hooks for the module `framework`."""
    (tmp_path / "framework.py").write_text("is_complete = True", encoding="utf-8")
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "meta_path", list(sys.meta_path))

    def install(*functions):
        hooks = ImportHooks({"framework": functions})
        hooks.install()
        return hooks

    yield install
    sys.modules.pop("framework", None)


@pytest.mark.parametrize("is_imported", [False, True])
def test_hook_runs_once_on_the_whole_module(install, is_imported):
    seen = []
    loader = type(find_spec("framework").loader)
    if is_imported:
        import_module("framework")
    hooks = install(lambda: seen.append(sys.modules["framework"].is_complete))
    find_spec("framework")
    assert seen == [True] * is_imported
    module = import_module("framework")
    hooks.install()
    assert seen == [True]
    assert type(module.__spec__.loader) is loader


def test_failing_hook_is_logged_and_fails_neither_the_import_nor_the_next_hook(install, caplog):
    seen = []
    install(lambda: 1 / 0, lambda: seen.append("next"))
    assert import_module("framework").is_complete
    assert seen == ["next"]
    assert "integration_failed" in caplog.text


def test_hook_runs_for_an_import_that_another_thread_has_begun(install):
    seen = []
    has_begun = threading.Event()

    class SlowLoader:
        def __init__(self):
            self.spec = find_spec("framework")
            self.exec_module = self.spec.loader.exec_module
            self.spec.loader = self

        def find_spec(self, name, *_):
            return self.spec if name == "framework" else None

        def create_module(self, spec):
            has_begun.set()
            eventually(lambda: sys.meta_path[0] is not self)

    sys.meta_path.insert(0, SlowLoader())
    thread = threading.Thread(target=import_module, args=["framework"])
    thread.start()
    has_begun.wait()
    install(lambda: seen.append(sys.modules["framework"].is_complete))
    thread.join()
    assert seen == [True]
