"""An application's process pool ends with the runner, and its exit hooks run."""

from pathlib import Path
from subprocess import TimeoutExpired

import pytest

from factories.jobs import enqueue, make_kind, statuses
from runnerkit import TERM, eventually, jobrunner

HANDLERS = """
import atexit, os, time
from pathlib import Path

def note(name):
    if Path("runner").exists() and Path("runner").read_text() == str(os.getpid()):
        print(name, flush=True)

atexit.register(note, "early hook")  # it runs after that of multiprocessing

from concurrent.futures import ProcessPoolExecutor
from jobrunner import Jobs
from jobrunner.cli.run import signals

pool = ProcessPoolExecutor(1)
atexit.register(lambda: note(f"late hook {pool.submit(abs, -7).result()}") if os.environ["WORK"] == "none" else None)
jobs = Jobs()

@jobs.handler("pooled")
def pooled():
    Path("runner").write_text(str(os.getpid()))
    worker = pool.submit(os.getpid).result()
    if os.environ["WORK"] != "none":
        signals.EXIT_SECONDS = 4
        left = pool.submit(time.sleep, 600)
    Path("worker").write_text(str(worker))
    if os.environ["WORK"] == "awaited":
        left.result()
"""


def is_running(pid):
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0] != "Z"
    except FileNotFoundError, ProcessLookupError:
        return False


@pytest.mark.slow
@pytest.mark.skipif(not Path("/proc/self").exists(), reason="needs /proc")
@pytest.mark.parametrize(
    ("work", "options", "code", "hooks"),
    [
        ("none", (), 0, ["late hook 7", "early hook"]),
        ("none", ("--processes", "1"), 0, ["late hook 7", "early hook"]),
        ("left", ("--grace", "0"), 0, ["early hook"]),
        ("awaited", ("--grace", "0"), 5, []),
    ],
)
def test_pool_ends_with_the_runner(conn, dsn, tmp_path, monkeypatch, work, options, code, hooks):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "pooling.py").write_text(HANDLERS)
    enqueue(conn, make_kind(conn, "pooled"))
    environ = {"WORK": work, "MDM_NEW_INTERPRETERS": "1"}
    with jobrunner(dsn, "--handlers", "pooling", "--kinds", "pooled", *options, **environ) as command:
        worker = eventually((tmp_path / "worker").read_text)
        eventually(lambda: work == "awaited" or statuses(conn) == {"done": 1})
        command.signal(TERM)
        assert command.end() == code
        assert command.out.splitlines() == hooks
        eventually(lambda: not is_running(worker))


LEAVING = """
import multiprocessing, os, time
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

from jobrunner import Jobs
from jobrunner.cli.run import signals

jobs = Jobs()
kept = []

def work():
    Path("worker").write_text(str(os.getpid()))
    while not Path("go").exists():
        time.sleep(0.02)
    Path("finished").touch()

@jobs.handler("pooled")
def pooled():
    if os.environ["POOL"] == "executor":
        kept.append(ProcessPoolExecutor(1))
        kept[0].submit(work)
    elif os.environ["POOL"] == "multiprocessing":
        kept.append(multiprocessing.Pool(1))
        kept[0].apply_async(work)
    else:
        import joblib
        kept.append(joblib.Parallel(n_jobs=2, return_as="generator")([joblib.delayed(work)()]))
    signals.EXIT_SECONDS = float(os.environ["EXIT_SECONDS"])
"""


@pytest.fixture
def leaving(conn, dsn, tmp_path, monkeypatch):
    """Return a function that starts a runner whose one job leaves work in a pool. That ends once `go` exists."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "leaving.py").write_text(LEAVING)
    enqueue(conn, make_kind(conn, "pooled"))

    def start(pool, *options, exit_seconds):
        environ = {"POOL": pool, "EXIT_SECONDS": str(exit_seconds), "MDM_NEW_INTERPRETERS": "1"}
        return jobrunner(dsn, "--handlers", "leaving", "--kinds", "pooled", *options, **environ)

    return start


@pytest.mark.slow
@pytest.mark.skipif(not Path("/proc/self").exists(), reason="needs /proc")
@pytest.mark.parametrize(
    ("pool", "options"),
    [("joblib", ()), ("executor", ()), ("multiprocessing", ()), ("executor", ("--processes", "1"))],
)
def test_exit_waits_for_work_in_a_pool_but_not_for_the_idle_pool(leaving, conn, pool, options):
    with leaving(pool, "--grace", "600", *options, exit_seconds=600) as command:
        worker = eventually(Path("worker").read_text)
        eventually(lambda: statuses(conn) == {"done": 1})
        command.signal(TERM)
        eventually(lambda: command.events("runner_stopping"))
        with pytest.raises(TimeoutExpired):
            command.end(0.5)
        assert not command.events("runner_stopped")
        Path("go").touch()
        assert command.end() == 0
        assert Path("finished").exists()
        assert not command.events("pool_work_unfinished")
        eventually(lambda: not is_running(worker))


@pytest.mark.slow
@pytest.mark.skipif(not Path("/proc/self").exists(), reason="needs /proc")
@pytest.mark.parametrize(("pool", "grace"), [("joblib", "0.2"), ("multiprocessing", "0.2"), ("executor", "600")])
def test_work_in_a_pool_is_killed_after_the_grace_period_or_a_second_signal(leaving, conn, pool, grace):
    with leaving(pool, "--grace", grace, exit_seconds=1) as command:
        worker = eventually(Path("worker").read_text)
        eventually(lambda: statuses(conn) == {"done": 1})
        command.signal(TERM)
        if grace == "600":
            eventually(lambda: command.events("runner_stopping"))
            command.signal(TERM)
        assert command.end() == 0
        assert command.events("pool_work_unfinished")
        eventually(lambda: not is_running(worker))
