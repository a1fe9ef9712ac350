"""A complete worker: it claims jobs, sends heartbeats and listens for notifications. attempt.py runs each job."""

import json
import logging
import os
import signal
import socket
import threading
import uuid
from collections.abc import Callable
from typing import Any

import psycopg
from attempt import SAVE_STEPS, Attempt, connect

from handlers import HANDLERS

WORKER_ID = f"{socket.gethostname()}/{os.getpid()}/{uuid.uuid4()}"
SLOTS = 4
running: dict[int, Attempt] = {}  # by lease number
stopping, stopped = threading.Event(), threading.Event()
listening, claim_now, beat_now = threading.Event(), threading.Event(), threading.Event()


def work() -> None:
    """Run one job after another."""
    db = connect()
    was_busy = False
    try:
        while not stopping.is_set() and not db.closed:
            claim_now.clear()
            job = db.execute("select * from mdm.claim_job(%s, %s)", [WORKER_ID, list(HANDLERS)]).fetchone()
            if job is None:
                db.commit()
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
        db.close()


def run(attempt: Attempt) -> None:
    try:
        attempt.connection.commit()
    except psycopg.Error:  # the claim may have committed even so
        attempt.report("release_job")
        raise
    running[attempt.job.lease_no] = attempt
    try:
        attempt.run(HANDLERS[attempt.job.job_kind])
    finally:
        del running[attempt.job.lease_no]


def heartbeat(db: psycopg.Connection[Any], kinds: tuple[str, ...] = tuple(HANDLERS)) -> None:
    attempts = running.copy()
    job_ids = [each.job.id for each in attempts.values()]
    arguments = [WORKER_ID, list(kinds), job_ids, list(attempts), json.dumps({"notify": listening.is_set()})]
    [[answer]] = db.execute("call mdm.heartbeat(%s, %s, %s, %s, %s)", arguments)
    for lease_no in answer["stop"]:
        attempts[int(lease_no)].stop.set()
    if answer["due"]:
        claim_now.set()
    for lease_no, attempt in attempts.items():
        if progress := attempt.final_steps.get("progress"):
            with db.transaction():
                db.execute(SAVE_STEPS, [attempt.job.id, lease_no, json.dumps({"progress": progress})])


def keep_alive() -> None:
    with connect(autocommit=True) as db:
        while not stopped.is_set():
            beat_now.clear()
            heartbeat(db)
            beat_now.wait(1)


def listen() -> None:
    """Start jobs and stop handlers at once. Without this, both take up to a second."""
    with connect(os.environ.get("JOBRUNNER_LISTEN_DSN", ""), autocommit=True) as db:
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


def main() -> None:
    for number in signal.SIGINT, signal.SIGTERM:
        signal.signal(number, lambda *_: stopping.set())
    with connect(autocommit=True) as db:
        heartbeat(db)
    # Two for heartbeats, so that one goes on while the other does slow maintenance.
    helpers = [start(task, stopped) for task in (keep_alive, keep_alive, listen)]
    for thread in [start(work, stopping) for _ in range(SLOTS)]:
        thread.join()
    stopped.set()
    for thread in helpers:
        thread.join()
    with connect(autocommit=True) as db:
        heartbeat(db, kinds=())  # signs off


if __name__ == "__main__":
    main()
