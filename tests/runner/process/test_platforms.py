"""The package needs nothing that only Unix has. tests/docs runs the README's first job in the same way."""

import os
import signal
import socket
import sys
from types import SimpleNamespace

import pytest

from factories.jobs import make_kind
from jobrunner.cli.main import execute
from jobrunner.process import platforms
from runnerkit import eventually, jobrunner, run
from servers.cluster import ROOT

WITHOUT_UNIX = str(ROOT / "tests/support/without_unix")
IMPORT_ALL = """
import importlib, pkgutil, django, django.conf, jobrunner
django.conf.settings.configure()
django.setup()
for module in pkgutil.walk_packages(jobrunner.__path__, "jobrunner."):
    importlib.import_module(module.name)
assert not jobrunner.process.platforms.IS_UNIX
assert jobrunner.celery.internals.signal_number("SIGKILL") == 9
"""
HANDLERS = """
import time
from jobrunner import Jobs
from jobrunner.worker.lifetime import hooks

hooks.CLOSE_SECONDS = 0.1
jobs = Jobs()

@jobs.lifespan
def never_closes():
    yield
    while True:
        time.sleep(0.01)

@jobs.handler
async def greet():
    print("東京")
"""


@pytest.mark.slow
def test_every_module_can_be_imported_without_unix():
    code, _, log = run("", "-c", IMPORT_ALL, program=sys.executable, PYTHONPATH=WITHOUT_UNIX)
    assert code == 0, log


@pytest.mark.slow
def test_runner_without_unix_serves_jobs_and_stops_at_ctrl_c(dsn, conn, tmp_path):
    make_kind(conn, "greet")
    (tmp_path / "greetings.py").write_text(HANDLERS, encoding="utf-8")
    path = os.pathsep.join([WITHOUT_UNIX, str(tmp_path)])
    with jobrunner(dsn, "--handlers", "greetings", "--kinds", "greet", PYTHONPATH=path, PYTHONIOENCODING="") as runner:
        eventually(lambda: runner.events("runner_started"))
        conn.execute("select mdm.enqueue_job('greet', '{}')")
        eventually(lambda: "東京" in runner.out)
        runner.signal(signal.SIGINT)
        assert runner.end() == 0
        assert "never_closes failed to close: it was abandoned" in runner.log


@pytest.mark.parametrize(
    "option", ["--processes=2", "--max-jobs=5", "--max-memory=1GB", "--reload", "--database=a={dsn}", "--exec=a=true"]
)
def test_option_that_needs_unix_is_refused_in_one_sentence(option, dsn, monkeypatch, capsys):
    monkeypatch.setattr(platforms, "IS_UNIX", False)
    assert execute([option.format(dsn=dsn)]) == 2
    name = option.partition("=")[0]
    assert capsys.readouterr().err == f"jobrunner: {name} needs Linux or macOS: on Windows, do without it or use WSL\n"


@pytest.mark.parametrize("platform", ["linux", "win32"])
def test_wait_tells_input_from_room_for_output(platform, monkeypatch):
    monkeypatch.setattr(platforms, "sys", SimpleNamespace(platform=platform))
    near, far = socket.socketpair()
    with near, far:
        ours = near.fileno()
        assert platforms.wait_for_sockets(-1, read=[ours]) == {}
        assert platforms.wait_for_sockets(60, read=[ours], write=[ours]) == {ours: False}
        far.send(b"x")
        assert platforms.wait_for_sockets(60, read=[ours], write=[ours]) == {ours: True}


def test_no_other_module_asks_for_the_system():
    sources = (ROOT / "runner/jobrunner").rglob("*.py")
    assert [path.name for path in sources if "sys.platform" in path.read_text(encoding="utf-8")] == ["platforms.py"]
