"""An application's process pool ends with the runner, and its exit hooks run."""

from pathlib import Path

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
        ("left", (), 0, ["early hook"]),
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
