"""A Celery application for one test, with a runner in the test's process, and one for the `jobrunner` command."""

import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from pathlib import Path
from typing import Any

from celery import Celery
from psycopg.conninfo import make_conninfo

from factories.jobs import Connection, Row, rows
from jobrunner.celery import attach
from jobrunner.deploy.registration import register
from jobrunner.errors import DamagedError
from jobrunner.model.selection import choose
from jobrunner.worker.config import Mode
from runnerkit import Command, drain, jobrunner, run

HANDLERS = ("--handlers", "handlers.prefork", "--queues", "celery,default")


class Shop:
    """The application logs in as a worker, because its tasks run in this process."""

    def __init__(
        self, dsn: str, login: str = "test_mdm_worker", own_dsn: str = "", name: str = "shop", **options: Any
    ) -> None:
        self.dsn = dsn
        self.login_dsn = make_conninfo(dsn, user=login)
        self.app = Celery(name, set_as_current=False)
        self.jobs = attach(self.app, dsn=own_dsn or self.login_dsn, **options)
        self.conf = self.app.conf

    def task(self, **options: Any) -> Callable[[Any], Any]:
        """Like `app.task`, but it takes a lambda, and later applications do not get the task too."""

        def register(function: Any) -> Any:
            function.__name__ = function.__name__.strip("<>").replace("lambda", "anonymous")
            return self.app.task(function, shared=False, lazy=False, **options)

        return register

    def deploy(self) -> None:
        register(self.dsn, self.jobs)

    def start_runner(self, *queues: str) -> None:
        """Do what a runner does before its first task."""
        self.jobs._process.start_embedded(self.login_dsn, 1, self.jobs, queues)

    def work(self, *queues: str, wait: bool = False, **options: Any) -> None:
        """Run what is due or, with `wait`, all."""
        handlers = choose(dict(self.jobs), (), queues)
        while True:
            with suppress(DamagedError):  # the command would restart
                drain(self.login_dsn, handlers, **{"mode": Mode.DRAIN_ALL if wait else Mode.DRAIN, **options})
                return


class Site:
    """Runs each part with its documented role."""

    def __init__(self, dsn: str, log: Path) -> None:
        self.dsn, self.log = dsn, log
        log.touch()
        assert run(self.login("admin"), "kinds", "--register", *HANDLERS[:2])[0] == 0

    def login(self, role: str) -> str:
        return make_conninfo(self.dsn, user=f"test_mdm_{role}")

    def send(self, code: str) -> None:
        code = f"from handlers.prefork import *; {code}"
        with jobrunner(self.login("producer"), "-c", code, program=sys.executable) as producer:
            assert producer.end() == 0

    def runner(self, *options: str, **environ: str) -> AbstractContextManager[Command]:
        return jobrunner(self.login("worker"), *HANDLERS, *options, PREFORK_LOG=str(self.log), **environ)

    def drain(self, *options: str, **environ: str) -> str:
        with self.runner("--drain-all", *options, **environ) as runner:
            assert runner.end(120) == 0
            return runner.log

    @property
    def lines(self) -> list[str]:
        return self.log.read_text().splitlines()


@contextmanager
def shop_of(dsn: str, **options: Any) -> Iterator[Shop]:
    shop = Shop(dsn, **options)
    try:
        yield shop
    finally:
        shop.app.close()


def all_jobs(conn: Connection) -> list[Row]:
    return rows(conn, "select * from mdm.aa_job order by id")


def fates(conn: Connection) -> list[tuple[str, str]]:
    """The kind and status of each job."""
    return [(job["job_kind"], job["status"]) for job in all_jobs(conn)]
