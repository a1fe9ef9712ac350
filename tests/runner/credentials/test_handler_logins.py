"""When a handler's own login is refused, the runner's login decides whose fault that is."""

import asyncio
from contextlib import suppress
from dataclasses import make_dataclass
from functools import partial

import asyncpg
import pg8000.dbapi
import psycopg
import psycopg2
import psycopg_pool
import pytest
from psycopg.conninfo import conninfo_to_dict

from factories.jobs import enqueue, job
from jobrunner import Jobs, PermanentError
from jobrunner.db.connect import Target
from jobrunner.db.connect_failures import RoleDropped
from jobrunner.db.reconnect import OutageTracker
from jobrunner.worker.faults import login_check
from jobrunner.worker.faults.login_check import LoginCheck, find_symptom
from rotation import ending
from runnerkit import eventually, serving

pytestmark = pytest.mark.slow


class Pg8000(pg8000.dbapi.Connection):
    """pg8000 leaves its socket's file to the garbage collector, whose warning would fail a later test."""

    def close(self):
        file = self._sock
        try:
            super().close()
        finally:
            with suppress(OSError):
                file.close()


def error_of(call):
    with pytest.raises(Exception) as raised:
        call()
    return raised.value


def test_refusal_is_recognized_with_every_driver(login):
    where = conninfo_to_dict(login.dsn)
    wrong = {"user": login.user, "password": "wrong"}

    def pooled():
        with psycopg_pool.ConnectionPool(login.dsn, kwargs=wrong, min_size=1, open=False) as pool:
            pool.getconn(timeout=0.01)

    for call in (
        lambda: psycopg.connect(login.dsn, **wrong),
        lambda: psycopg2.connect(login.dsn, **wrong),
        lambda: Pg8000(unix_sock=f"{where['host']}/.s.PGSQL.{where['port']}", **wrong),
        lambda: asyncio.run(asyncpg.connect(host=where["host"], port=where["port"], **wrong)),
        pooled,
    ):
        assert find_symptom(error_of(call))
    assert not find_symptom(error_of(lambda: psycopg.connect(login.dsn, port=1)))
    assert not find_symptom(OSError("SMTP authentication failed"))


def test_refusal_is_recognized_if_pg8000_then_fails_to_close(login):
    class Late(Pg8000):
        def close(self):
            self._sock.read()  # until the server has closed its end
            super().close()

    where = conninfo_to_dict(login.dsn)
    error = error_of(lambda: Late(login.user, password="wrong", unix_sock=f"{where['host']}/.s.PGSQL.{where['port']}"))
    assert isinstance(error, pg8000.dbapi.InterfaceError)
    assert find_symptom(error)


@pytest.mark.parametrize("way", ["plain", "async", "retry_on", "bulk"])
def test_job_is_released_and_claims_stop_if_the_runner_is_refused_too(admin, login, way):
    jobs, dsn, first = Jobs(), login.dsn, login.password

    def plain():
        if not job(admin, job_id)["releases"]:
            login.rotate()
        psycopg.connect(dsn).close()

    async def coroutine():
        plain()

    async def bulk(items):
        plain()

    if way == "bulk":
        jobs.bulk(make_dataclass("Item", []), name="connects")(bulk)
    else:
        jobs.handler("connects", retry_on=KeyError if way == "retry_on" else None)(
            coroutine if way == "async" else plain
        )
    job_id = enqueue(admin, "connects")
    with serving(dsn, jobs, listen=None) as served:
        reason = eventually(lambda: job(admin, job_id)["last_error"])
        assert reason.startswith("released: LoginLost_1: the runner cannot log in")
        assert not served.pool.ready
        eventually(lambda: served.pool.fetcher.backoff.failing)
        login.rotate(first)
        assert ending(admin, job_id) == "done"
    assert job(admin, job_id)["releases"] == 1


@pytest.mark.parametrize("case", ["runner can log in", "permanent", "twenty times"])
def test_other_refusals_fail_the_job(admin, login, case):
    def handler(job, ctx):
        if case != "runner can log in":
            login.rotate()
        error = error_of(lambda: psycopg.connect(login.dsn, password="wrong"))
        raise (PermanentError if case == "permanent" else RuntimeError)("no report") from error

    job_id = enqueue(admin, "connects")
    if case == "twenty times":
        admin.execute("update mdm.aa_job set last_error = 'released: LoginLost_20: refused' where id = %s", [job_id])
    with serving(login.dsn, {"connects": handler}, listen=None) as served:
        assert ending(admin, job_id) == "dlq"
        assert served.pool.ready == (case == "runner can log in")


def test_new_error_gets_a_login_at_once_and_known_ones_share_one_each_second(admin, login, monkeypatch):
    clock, logins, dsn = [0.0], [], login.dsn
    monkeypatch.setattr(login_check, "monotonic", lambda: clock[-1])
    check = LoginCheck(Target(lambda: logins.append(clock[-1]) or dsn), OutageTracker(), lambda: None)
    errors = [error_of(partial(admin.execute, f"select from tenant_{n}.orders")) for n in range(2)]
    errors.append(error_of(lambda: psycopg.connect(dsn, user="stranger")))
    for now in (0, 0.9, 1):
        clock.append(now)
        assert not any(check.explain(error, started_at=0) for error in errors * 20)
    assert logins == [0, 0, 0, 1]
    login.rotate()
    own = error_of(lambda: psycopg.connect(dsn))
    assert all(check.explain(own, started_at=0) for _ in range(50))
    assert logins == [0, 0, 0, 1, 1]


def test_full_server_does_not_excuse_a_jobs_own_error(admin, login):
    admin.execute(f"alter role {login.user} connection limit 0")
    check = LoginCheck(Target(login.dsn), OutageTracker(), lambda: None)
    assert check.explain(error_of(lambda: admin.execute("select from misspelled")), started_at=0) is None


@pytest.mark.parametrize("fails_whole_call", [False, True])
def test_new_job_in_a_bulk_call_does_not_renew_the_free_retries_of_another(admin, login, fails_whole_call):
    jobs = Jobs()

    @jobs.bulk(make_dataclass("Item", [("is_bad", bool)]), name="connects")
    def bulk(items):
        if fails_whole_call and any(item.is_bad for item in items):
            raise RoleDropped
        return [RoleDropped() if item.is_bad else None for item in items]

    new, old = (enqueue(admin, "connects", {"is_bad": is_bad}) for is_bad in (False, True))
    admin.execute("update mdm.aa_job set last_error = 'released: LoginLost_20: refused' where id = %s", [old])
    with serving(login.dsn, jobs, listen=None, concurrency=2):
        eventually(lambda: "LoginLost_20" not in job(admin, old)["last_error"])
        assert job(admin, old)["status"] == "dlq"
        assert ending(admin, new) == "done"
