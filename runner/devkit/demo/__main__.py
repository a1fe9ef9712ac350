"""`bin/run`: real master data and a real runner, and what came of it."""

import argparse
import sys
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Any

import psycopg
from psycopg.conninfo import make_conninfo

from devkit.demo import every, keep, load, reindexing
from devkit.demo.data import Entity, entities
from jobrunner.errors import JobrunnerError


def main(argv: Sequence[str] | None = None, source: Callable[[], Iterable[Entity]] = entities) -> int:
    """Run the demo on the database of --dsn; 1 when something is not as it should be."""
    parser = argparse.ArgumentParser(prog="bin/run")
    parser.add_argument("--dsn", required=True)
    parser.add_argument(
        "--directory", type=Path, required=True, help="for attachments, and the logs and pids of what is kept"
    )
    parser.add_argument("--all", action="store_true", help="all eight kinds")
    parser.add_argument("--keep", action="store_true", help="keep a runner and the dashboard running")
    options = parser.parse_args(argv)
    worker_dsn = make_conninfo(options.dsn, user=load.WORKER_ROLE)
    with psycopg.connect(options.dsn, autocommit=True) as conn:
        try:
            if options.all:
                good = every.run(conn, options.dsn, options.directory, source())
            else:
                good = reindexing.run(conn, worker_dsn, source())
        except JobrunnerError as error:
            print(f"run: {error}", file=sys.stderr)
            return 1
        if options.keep:
            good = leave_up(conn, options.dsn, worker_dsn, options.directory) and good
    return 0 if good else 1


def leave_up(conn: psycopg.Connection[Any], dsn: str, worker_dsn: str, directory: Path) -> bool:
    """Leave a runner and the desk up, and say how to look; False when one did not start."""
    load.ensure_login(conn, keep.OPERATOR, "mdm_admin")
    conn.execute(f"grant mdm_monitor to {keep.OPERATOR}")
    runner = keep.keep_runner(conn, reindexing.RUNNER, worker_dsn, directory)
    desk = keep.keep_desk(dsn, directory)
    if runner is None or desk is None:
        print(f"FAILED   the {'dashboard' if runner else 'runner'} did not start: see its log in {directory}")
        return False
    print(keep.hint(dsn, runner, *desk, directory))
    return True


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        print("run: interrupted: the next run finishes the remaining jobs", file=sys.stderr)
        sys.exit(130)
