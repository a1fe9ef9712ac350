"""Starts a worker, runs the table, and prints what became of each task as JSON."""

import json
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial, partialmethod
from time import monotonic, sleep

from celery import chord
from psycopg.conninfo import conninfo_to_dict

from celeryparity.scenarios import PROCESSES, SCENARIOS, STAGES, TIMEOUT_SECONDS, UNSENT
from celeryparity.site import REDIS, app, note, noted
from chaos.proxy import Gate, Proxy

QUEUES = "celery,mail,named_by_the_worker"


def eventually(condition, what):
    deadline = monotonic() + TIMEOUT_SECONDS
    while not condition():
        assert monotonic() < deadline, f"waited in vain for {what}"
        sleep(0.1)


class Play:
    """What a scenario works with."""

    def __init__(self, name, worker, proxy):
        self.name, self.worker, self.proxy = name, worker, proxy
        self.scenario = SCENARIOS[name]
        self.control = app.control
        self.chord = partial(chord, app=app)
        self.alert = app.signature("alert")

    def id(self, letter):
        return f"{self.name}.{letter}"

    def signature(self, letter, task, *args, kwargs=None, immutable=False, **options):
        return app.signature(task, args, kwargs, immutable=immutable).set(task_id=self.id(letter), **options)

    a, b, c = partialmethod(signature, "a"), partialmethod(signature, "b"), partialmethod(signature, "c")

    def state(self, letter):
        return app.backend.get_state(self.id(letter))

    def outcome(self, letter):
        meta = app.backend.get_task_meta(self.id(letter))
        result = meta["result"]
        return f"{meta['status']} {type(result).__name__ if isinstance(result, Exception) else repr(result)}"

    def note(self, letter, event):
        note(self.id(letter), event)

    def wait_for(self, letter, event):
        eventually(lambda: event in noted(self.id(letter)), f"{event} of {self.id(letter)}")

    def wait_until_ready(self, letter):
        eventually(lambda: self.state(letter) in ("SUCCESS", "FAILURE", "REVOKED"), self.id(letter))

    def terminate(self, letter, signal):
        self.wait_for(letter, "started")
        self.control.revoke(self.id(letter), terminate=True, signal=signal)
        self.wait_for(letter, "revoked")
        self.wait_for(letter, "postrun")

    def stop_worker(self):
        self.worker.terminate()
        assert self.worker.wait(TIMEOUT_SECONDS) == 0

    @contextmanager
    def losing_an_answer(self, after):
        gate = Gate("COMMIT", after=after, answer=True)
        if self.proxy:
            self.proxy.arm(gate)
        yield
        if self.proxy:
            assert gate.reached.wait(TIMEOUT_SECONDS)
            self.proxy.cut()

    def perform(self):
        self.scenario.run(self)

    def wait_until_over(self):
        for letter, outcome in self.scenario.outcomes.items():
            if outcome != UNSENT:
                self.wait_until_ready(letter)

    def report(self):
        return {
            letter: {
                "outcome": self.outcome(letter),
                "events": noted(self.id(letter)),
                "sent by workers": len(noted(f"{self.id(letter)} sent")),
            }
            for letter in self.scenario.outcomes
        }


def start_worker():
    if REDIS:
        quiet = ("--without-mingle", "--without-gossip", "--without-heartbeat")
        command = ("celery", "-A", "celeryparity.tasks:app", "worker", f"-c{PROCESSES}", "-Q", QUEUES, *quiet)
        return subprocess.Popen([sys.executable, "-m", *command], stdout=sys.stderr), None
    where = conninfo_to_dict(os.environ["JOBRUNNER_DSN"])
    proxy = Proxy(f"{where['host']}/.s.PGSQL.{where['port']}")
    dsn = proxy.dsn("test_mdm_worker", where["dbname"])
    options = ("--handlers", "celeryparity.tasks", f"--processes={PROCESSES}", "--queues", QUEUES, "--dsn", dsn)
    return subprocess.Popen([sys.executable, "-m", "jobrunner", *options], stdout=sys.stderr), proxy


def main():
    app.conf.task_routes = {"routed_by_the_sender": {"queue": "named_by_nobody_else"}}
    worker, proxy = start_worker()
    try:
        eventually(lambda: noted("worker") or worker.poll() is not None, "the worker")
        assert worker.poll() is None
        if REDIS:  # Celery subscribes to its commands only after worker_ready, and would miss a revocation
            eventually(lambda: app.control.ping(limit=1), "the worker's remote control")
        plays = [Play(name, worker, proxy) for name in SCENARIOS]
        with ThreadPoolExecutor(len(plays)) as threads:
            for name in STAGES:
                staged = [each for each in plays if each.scenario.stage == name]
                list(threads.map(Play.perform, staged))
                for each in staged:
                    each.wait_until_over()
        print(json.dumps({"worker": noted("worker"), **{each.name: each.report() for each in plays}}))
    finally:
        worker.kill()


main()
