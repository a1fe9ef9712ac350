"""The handlers of the scenarios, for the guide's Python worker."""

import os
import time
from pathlib import Path

from outside import act_outside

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


def script(job, attempt):
    """Follow the actions in the payload; scripts.py describes them."""

    def follow(actions):
        value = None
        for action in actions:
            value = act(*action)
        return value

    def act(verb, *arguments):
        match verb, *arguments:
            case "write", text:
                write(job, attempt, text)
            case "sql", query:
                attempt.db.execute(query)
            case "step", name, actions:
                return attempt.step(name, lambda: follow(actions))
            case "wait", name, item, timeout:
                return attempt.wait(name, [item], timeout)[0].get("result")
            case "try", actions, otherwise:
                try:
                    return follow(actions)
                except Exception:
                    return follow(otherwise)
            case "progress", done:
                attempt.progress(done, 3)
            case _:
                return act_outside(job.id, attempt.stop.is_set, verb, *arguments)
        return None

    return follow(job.payload["actions"])


HANDLERS = {each.__name__: each for each in (echo, flaky, late, stubborn, workflow, gated, script)}
HANDLERS["late_script"] = script
