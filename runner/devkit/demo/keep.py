"""`bin/run --keep`: keep a runner and the dashboard running, and say how to look at them."""

import shutil
import subprocess
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from time import monotonic, sleep
from typing import Any, Final
from urllib.error import URLError
from urllib.request import urlopen

import psycopg

from devkit.demo.command import command, environment
from devkit.demo.ports import free_port
from devkit.devserver import find_bin

START_SECONDS: Final = 30.0
OPERATOR: Final = "anna"  # logs in at the desk


def keep_runner(
    conn: psycopg.Connection[Any], arguments: Sequence[str], worker_dsn: str, directory: Path
) -> int | None:
    """Return the pid of a runner that outlives this process, once it is in the registry; None when it ended."""
    return _keep("runner", arguments, {"JOBRUNNER_DSN": worker_dsn}, directory, lambda pid: _is_live(conn, pid))


def keep_desk(dsn: str, directory: Path) -> tuple[int, str] | None:
    """Return the pid and the address of a desk that outlives this process; None when it ended."""
    log = directory / "desk.log"

    def address() -> str:
        return log.read_text().rpartition("http://")[2].partition(" ")[0]

    def answers(pid: int) -> bool:
        try:
            return bool(urlopen(f"http://{address()}/healthz", timeout=START_SECONDS).read())
        except URLError, ValueError:
            return False

    arguments = ["web", "--changes", "--no-passwords", "--port", str(free_port())]
    pid = _keep("desk", arguments, {"JOBRUNNER_DSN": dsn}, directory, answers)
    return None if pid is None else (pid, f"http://{address()}")


def _command_line(pid: int) -> bytes:
    if Path("/proc/self").exists():  # small Linux images have no ps
        return Path(f"/proc/{pid}/cmdline").read_bytes()
    return subprocess.run(["ps", "-ww", "-o", "command=", "-p", str(pid)], capture_output=True, check=False).stdout


def _keep(
    name: str, arguments: Sequence[str], settings: Mapping[str, str], directory: Path, is_up: Callable[[int], bool]
) -> int | None:
    """Return the pid of the process that an earlier run left up, or else start it and wait until it works."""
    pid_file = directory / f"{name}.pid"
    try:
        pid = int(pid_file.read_text())
        if b"jobrunner" in _command_line(pid):
            return pid
    except OSError, ValueError:
        pass
    with (directory / f"{name}.log").open("wb") as log:
        process = subprocess.Popen(
            command(arguments),
            env=environment(settings),
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            start_new_session=True,
        )
    pid_file.write_text(f"{process.pid}\n")
    deadline = monotonic() + START_SECONDS
    while process.poll() is None and monotonic() < deadline:
        if is_up(process.pid):
            return process.pid
        sleep(0.1)
    return None


def _is_live(conn: psycopg.Connection[Any], pid: int) -> bool:
    """Say whether the runner has announced itself: its id is host/pid/uuid (S3.2)."""
    row = conn.execute(
        "select from mdm._live_runners() where split_part(runner_id, '/', 2) = %s",
        [str(pid)],
    ).fetchone()
    return row is not None


def hint(dsn: str, runner: int, desk: int, address: str, directory: Path) -> str:
    """Return what to do with what stays up."""
    # the server's own first: what the path has may be a wrapper for a client that is not installed
    own = find_bin() / "psql"
    psql = own if own.exists() else shutil.which("psql") or "psql"
    return f"""
The server, a runner and the dashboard are still running (logs in {directory}).
Log in to the dashboard as {OPERATOR}, without a password:
  {address}
Enqueue a job:
  {psql} '{dsn}'
  select mdm.request_reindex(id, 'airport') from mdm.aa_tenant where name = 'Europe';
  select * from mdm.v_job_counts;
Stop them:
  kill {runner} {desk}; bin/dev-db stop"""
