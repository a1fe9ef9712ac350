"""A complete worker: it claims jobs, sends heartbeats and listens for notifications. attempt.py runs each job."""

import json
import logging
import os
import signal
import socket
import sys
import threading
import time
import uuid
from collections.abc import Callable
from typing import Any

import psycopg
from attempt import SAVE_STEPS, Attempt
from job_database import JobConnection, connect

from handlers import HANDLERS

WORKER_ID = f"{socket.gethostname()}/{os.getpid()}/{uuid.uuid4()}"
SLOTS = 4
GRACE_SECONDS = 25  # keep it 5 seconds below the time after which your platform kills the process
running: dict[int, Attempt] = {}  # by lease number
stopping, stopped = threading.Event(), threading.Event()
listening, claim_now, beat_now = threading.Event(), threading.Event(), threading.Event()


def work() -> None:
    """Run one job after another."""
    db = JobConnection.open()
    was_busy = False
    try:
        while not stopping.is_set() and not db.closed:
            claim_now.clear()
            job = db.send("select * from mdm.claim_job(%s, %s)", [WORKER_ID, list(HANDLERS)]).fetchone()
            if job is None:
                db.send("commit")
                if was_busy:  # the last job may have ended a wait
                    beat_now.set()
                claim_now.wait(1)
            else:
                attempt = Attempt(job, db)
                try:
                    run(attempt)
                finally:
                    db = attempt.connection  # a new one after an outage
            was_busy = job is not None
    finally:
        db.disconnect()


def run(attempt: Attempt) -> None:
    try:
        attempt.connection.send("commit")
    except psycopg.Error:  # the claim may have committed even so
        attempt.report("release_job")
        raise
    running[attempt.job.lease_no] = attempt
    try:
        if stopping.is_set():
            attempt.report("release_job")
        else:
            attempt.run(HANDLERS[attempt.job.job_kind])
    finally:
        running.pop(attempt.job.lease_no, None)


def heartbeat(db: psycopg.Connection[Any], kinds: tuple[str, ...] = tuple(HANDLERS)) -> None:
    attempts = running.copy()
    job_ids = [each.job.id for each in attempts.values()]
    options = {"notify": listening.is_set(), "free": SLOTS - len(attempts)}
    arguments = [WORKER_ID, list(kinds), job_ids, list(attempts), json.dumps(options)]
    [[answer]] = db.execute("call mdm.heartbeat(%s, %s, %s, %s, %s)", arguments)
    for lease_no in answer["stop"]:
        attempts[int(lease_no)].abort()
    if answer["due"]:
        claim_now.set()
    for lease_no, attempt in attempts.items():
        if progress := attempt.final_steps.get("progress"):
            with db.transaction():
                db.execute(SAVE_STEPS, [attempt.job.id, lease_no, json.dumps({"progress": progress})])


def keep_alive() -> None:
    with connect() as db:
        while not stopped.is_set():
            beat_now.clear()
            heartbeat(db)
            beat_now.wait(1)


def listen() -> None:
    """Start jobs and stop handlers at once. Without this, both take up to a second."""
    with connect(os.environ.get("JOBRUNNER_LISTEN_DSN", "")) as db:
        [[pid]] = db.execute("select pg_backend_pid()")
        if pid == db.info.backend_pid:  # a pooler makes up its own, and may not pass notifications on
            db.execute("listen mdm_jobs")
            listening.set()
            beat_now.set()
        while listening.is_set() and not stopped.is_set():
            for note in db.notifies(timeout=1):
                if note.payload in HANDLERS:
                    claim_now.set()
                elif note.payload in ("schedules", f"stop {WORKER_ID}"):
                    beat_now.set()
    stopped.wait()


def start(task: Callable[[], None], until: threading.Event) -> threading.Thread:
    def repeat() -> None:
        while not until.is_set():
            try:
                task()
            except Exception:
                logging.exception("connecting again")
                until.wait(1)

    thread = threading.Thread(target=repeat)
    thread.start()
    return thread


def join(threads: list[threading.Thread], seconds: float, gives_up: Callable[[], bool] = lambda: False) -> None:
    deadline = time.monotonic() + seconds
    while any(each.is_alive() for each in threads) and time.monotonic() < deadline and not gives_up():
        time.sleep(0.1)


def main() -> None:
    signals = []
    with connect() as db:
        for number in signal.SIGINT, signal.SIGTERM:
            signal.signal(number, lambda number, _: signals.append(number))
        heartbeat(db)
    # Two for heartbeats, so that one goes on while the other does slow maintenance.
    helpers = [start(task, stopped) for task in (keep_alive, keep_alive, listen)]
    slots = [start(work, stopping) for _ in range(SLOTS)]

    join(slots, float("inf"), lambda: bool(signals))
    stopping.set()
    logging.warning("stopping: running jobs have %s seconds, or until a second signal", GRACE_SECONDS)
    join(slots, GRACE_SECONDS, lambda: len(signals) > 1)
    threading.Timer(4.5, os._exit, [1]).start()  # if the database does not answer
    stopped.set()
    unfinished = running.copy()
    for attempt in unfinished.values():
        attempt.abort()
    join(slots + helpers, 2)  # lets handlers clean up
    with connect() as db:
        with db.transaction():  # gives their attempts back
            job_ids = [each.job.id for each in unfinished.values()]
            db.execute("select mdm.release_jobs(%s, %s)", [job_ids, list(unfinished)])
        running.clear()
        heartbeat(db, kinds=())  # signs off
    sys.stdout.flush()
    os._exit(0)  # a handler that goes on, or a thread that it has started, would keep the process alive


if __name__ == "__main__":
    main()
