"""Celery's tasks and producers meet a refused login or a dropped role."""

import asyncio

import psycopg
import pytest
from celery import Celery

from factories.jobs import job, value
from jobrunner.celery import attach, detach
from rotation import ending
from runnerkit import eventually

pytestmark = pytest.mark.slow

LATEST = "select max(id) from mdm.aa_job"


@pytest.fixture
def app():
    made = Celery("leases", set_as_current=False)
    yield made
    made.close()
    detach(made)


def while_running(jobs, dsn, function):
    async def serve():
        async with jobs.running(dsn):
            return await asyncio.to_thread(function)

    return asyncio.run(serve())


@pytest.mark.parametrize("assumes_role", [False, True])
def test_producer_and_chain_go_on_with_the_new_role(admin, guarded_server, login, app, assumes_role):
    login.replace_role(assumes_role=assumes_role)
    jobs, runs = attach(app, dsn=login.current_dsn), []

    @app.task(name="leases.link", shared=False)
    def link(number):
        runs.append(number)
        login.end_lease(assumes_role=assumes_role)
        return number + 1

    jobs.install(guarded_server[1].dsn())
    assert app.AsyncResult("absent").state == "PENDING"  # opens a connection
    login.end_lease(assumes_role=assumes_role)
    result = (link.s(1) | link.s()).delay()
    assert while_running(jobs, login.current_dsn, lambda: result.get(timeout=60)) == 3
    login.end_lease()
    assert app.AsyncResult(result.id).result == 3
    assert runs == [1, 2]


@pytest.mark.parametrize("acks_late", [False, True])
@pytest.mark.parametrize("fault", ["dropped", "refused"])
def test_task_runs_again_only_with_acks_late(admin, guarded_server, login, app, acks_late, fault):
    dsn = login.current_dsn if fault == "dropped" else login.dsn
    jobs, runs, first = attach(app, dsn=dsn), [], login.password

    @app.task(name="leases.read", shared=False, acks_late=acks_late)
    def read():
        runs.append(login.dsn)
        if len(runs) == 1 and fault == "refused":
            login.rotate()
        with psycopg.connect(runs[-1]) as connection:
            if len(runs) == 1:
                login.end_lease()
            connection.execute("select from public.effect")

    def wait():
        if fault == "refused":
            eventually(lambda: job(admin, job_id)["last_error"])
            login.rotate(first)
        return ending(admin, job_id)

    jobs.install(guarded_server[1].dsn())
    result = read.delay()
    job_id = value(admin, LATEST)
    assert while_running(jobs, dsn, wait) == ("done" if acks_late else "dlq")
    assert result.state == ("SUCCESS" if acks_late else "FAILURE")
    assert len(runs) == (2 if acks_late else 1)
    assert job(admin, job_id)["attempts"] == 1
