"""The handlers of the scenarios, for the guide's Python worker."""

import os
import time
from contextlib import contextmanager
from pathlib import Path

from outside import act_outside
lazy import psycopg
lazy import sqlalchemy.orm

BUSY = Path(os.environ["WORKER_FOLDER"], "busy")


def write(job, attempt, text):
    attempt.db.execute("insert into public.effect values (%s, %s)", [job.id, text])


def echo(job, attempt):
    return job.payload


def flaky(job, attempt):
    write(job, attempt, f"attempt {job.attempts}")
    if job.attempts < 3:
        raise ValueError("not yet")


def late(job, attempt):
    write(job, attempt, "late")
    attempt.stop.wait()


def stubborn(job, attempt):
    if not job.payload:
        return {"overlaps": BUSY.exists()}
    BUSY.touch()
    write(job, attempt, "cancelled")
    attempt.stop.wait()
    time.sleep(job.payload["linger"])  # the next job of the key must not start meanwhile
    BUSY.unlink()
    return None


def workflow(job, attempt):
    attempt.step("before", lambda: write(job, attempt, "before"))
    [child] = attempt.wait("child", [{"job_kind": "echo", "payload": {"n": 7}}])
    attempt.wait("pause", [{"sleep": "0.1 seconds"}])
    write(job, attempt, "after")
    return child["result"]


def gated(job, attempt):
    write(job, attempt, f"attempt {job.attempts}")
    BUSY.with_name(f"before {job.payload['gate']}").touch()
    while not BUSY.with_name(job.payload["gate"]).exists():
        time.sleep(0.05)  # polls for the test


@contextmanager
def transaction(attempt, library, level):
    """Open a transaction as that library's users would. Yield functions that run a query and nest a transaction."""
    if library.startswith("sqlalchemy"):
        creator = attempt.connect if library == "sqlalchemy" else lambda: attempt.db
        options = {"creator": creator, "isolation_level": level, "use_native_hstore": False}
        engine = sqlalchemy.create_engine("postgresql+psycopg://", **options)
        with sqlalchemy.orm.Session(engine) as session, session.begin():
            yield (lambda query: session.execute(sqlalchemy.text(query))), session.begin_nested
        return
    db = attempt.connect() if library == "psycopg with commit()" else attempt.db
    if level:
        db.isolation_level = psycopg.IsolationLevel[level.upper().replace(" ", "_")]
    if library == "psycopg":
        with db.transaction():
            yield db.execute, db.transaction
        return
    try:
        yield db.cursor().execute, lambda: savepoint(db.cursor())
        db.commit()
    except Exception:
        db.rollback()
        raise


@contextmanager
def savepoint(cursor):
    cursor.execute("savepoint inner_one")
    try:
        yield
    except Exception:
        cursor.execute("rollback to savepoint inner_one")
        raise


def script(job, attempt):
    """Follow the actions in the payload; scripts.py describes them."""

    nests = []

    def direct(query):
        attempt.db.execute(query)

    def follow(actions, run):
        value = None
        for action in actions:
            value = act(run, *action)
        return value

    def act(run, verb, *arguments):
        match verb, *arguments:
            case "write", text:
                run(f"insert into public.effect values ({job.id}, '{text}')")
            case "sql", query:
                run(query)
            case "transaction", actions, level:
                with transaction(attempt, job.payload["library"], level) as (inside, nest):
                    nests.append(nest)
                    follow(actions, inside)
            case "nested", actions:
                with nests[-1]():
                    follow(actions, run)
            case "direct", actions:
                return follow(actions, direct)
            case "step", name, actions:
                return attempt.step(name, lambda: follow(actions, run))
            case "wait", name, item, timeout:
                return attempt.wait(name, [item], timeout)[0].get("result")
            case "try", actions, otherwise:
                try:
                    return follow(actions, run)
                except Exception:
                    return follow(otherwise, run)
            case "progress", done:
                attempt.progress(done, 3)
            case _:
                return act_outside(job.id, attempt.stop.is_set, verb, *arguments)
        return None

    return follow(job.payload["actions"], direct)


HANDLERS = {each.__name__: each for each in (echo, flaky, late, stubborn, workflow, gated, script)}
HANDLERS["late_script"] = script
