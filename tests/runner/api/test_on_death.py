"""Expiry and on_death from Python: with runners, with run_due and in eager mode."""

from datetime import UTC, datetime, timedelta

import pytest

from factories.jobs import call, make_kind, rows, status, statuses, value
from handlers import mortal
from jobrunner import DeadJob, Jobs
from jobrunner.deploy.registration import register
from jobrunner.testing import eager, run_due
from runnerkit import drain, eventually, faults, jobrunner, serving


@pytest.fixture
def app(dsn):
    """A kind that always fails, with a reaction that lists the dead jobs in `app.seen`."""
    jobs = Jobs(max_attempts=2, base_delay="1ms", expires_after="1h")

    @jobs.handler(queue="mail")
    def send(to: str):
        raise KeyError(to)

    @send.on_death
    def failed(job, dead: DeadJob):
        jobs.seen.append((job.tenant_id, dead))

    jobs.seen, jobs.send, jobs.failed = [], send, failed
    register(dsn, jobs)
    return jobs


def results(conn):
    found = rows(conn, "select value from mdm.aa_job_step where name = 'result' order by job_id")
    return [row["value"] for row in found]


@pytest.mark.parametrize("how", ["runner", "run_due", "eager"])
def test_last_failure_and_expiry_reach_the_handler(app, conn, dsn, tenant, how):
    def enqueue():
        send = app.send.options(tenant_id=tenant)
        return send.enqueue(conn, "ada"), send.options(at="2m ago", expires=60).enqueue(conn, "bob")

    if how == "eager":
        with eager(raise_errors=False):
            failing, late = enqueue()
    else:
        failing, late = enqueue()
    if how == "run_due":
        run_due(conn, app, raise_errors=False, delayed=True)
    elif how == "runner":
        with serving(dsn, app):
            eventually(lambda: statuses(conn).get("done") == 2)
    assert sorted(app.seen, key=lambda each: each[1].id) == [
        (tenant, DeadJob(failing, "send", {"to": "ada"}, "KeyError: 'ada'", "error")),
        (tenant, DeadJob(late, "send", {"to": "bob"}, "expired: it did not start in time", "expired")),
    ]


def test_eager_enqueue_raises_after_the_reaction(app, conn):
    with eager(), pytest.raises(KeyError):
        app.send.enqueue(conn, "ada")
    assert len(app.seen) == 1


def test_run_due_expires_the_jobs_of_a_paused_kind(app, conn):
    call(conn, "pause_kind", job_kind="send")
    app.enqueue_many(conn, [app.send.options(at="2m ago", expires=timedelta(minutes=1)).new("ada")])
    assert [job.job_kind for job in run_due(conn, app)] == ["failed"]


def test_runner_expires_jobs_that_it_does_not_serve(app, conn, dsn, monkeypatch):
    monkeypatch.setattr("jobrunner.worker.background.maintenance.RECOVER_SECONDS", 0.05)
    job_id = app.send.options(at="2h ago").enqueue(conn, "ada")
    with serving(dsn, {"failed": app["failed"]}):
        eventually(lambda: app.seen)
    assert status(conn, job_id) == "failed"


def test_drain_includes_the_reactions(app, conn, dsn):
    app.send.options(max_attempts=1).enqueue(conn, "ada")
    drain(dsn, app)
    assert statuses(conn) == {"dlq": 1, "done": 1}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("how", "options"),
    [("crash", "--processes 1"), ("timeout", "--processes 1 --grace 1"), ("timeout", ""), ("error", "")],
)
def test_real_runner_reacts(conn, dsn, how, options):
    register(dsn, mortal.jobs)
    job_id = mortal.mortal.enqueue(conn, how)
    with jobrunner(dsn, "--handlers", "handlers.mortal", "--kinds", "mortal,mourn", *options.split()) as command:
        assert eventually(lambda: results(conn)) == [[job_id, how, how]]
        assert faults(command.log) == ""


def test_declaration_sets_and_removes_the_settings(app, conn, dsn):
    def stored():
        query = "select job_kind, queue, expires_after, on_death from mdm.v_job_kind where job_kind = any (%s)"
        return [tuple(row.values()) for row in rows(conn, query, list(app))]

    assert stored() == [("failed", "mail", None, None), ("send", "mail", timedelta(hours=1), "failed")]
    later = Jobs()
    later.handler("send")(lambda to: None)
    register(dsn, later)
    assert stored()[1] == ("send", "default", None, None)


def test_one_kind_can_react_for_all(conn, dsn):
    jobs = Jobs(max_attempts=1, on_death="alert")
    seen = []

    @jobs.handler
    def alert(dead: DeadJob):
        seen.append(dead.job_kind)
        raise OSError("the pager is down")

    broken = jobs.handler("broken")(lambda: 1 / 0)
    register(dsn, jobs)
    with eager(raise_errors=False):
        broken.enqueue(conn)
    assert (seen, statuses(conn)) == (["broken"], {"dlq": 2})


def test_decorators_stack_and_take_a_kind_with_its_own_settings(conn, dsn):
    jobs = Jobs()
    first, second = (jobs.handler(name)(lambda: None) for name in ("first", "second"))

    @first.on_death
    @second.options(priority=1).on_death
    @jobs.handler("alert", max_attempts=3)
    async def either(dead: DeadJob): ...

    register(dsn, jobs)
    assert value(conn, "select count(*) from mdm.aa_job_kind where on_death = 'alert'") == 2
    assert either.kind_settings == {"max_attempts": 3}


def test_registration_reports_a_misspelled_kind(conn, dsn):
    jobs = Jobs(on_death="alret")
    jobs.handler("send")(lambda: None)
    assert register(dsn, jobs)[-1].outcome.startswith("on_death names alret, which is not registered")
    make_kind(conn, "alret")
    assert register(dsn, jobs) == [("send", "unchanged")]


def test_mistakes_are_reported_where_they_are_made(app):
    def no_dead(to: str): ...

    def another(dead: DeadJob): ...

    with pytest.raises(TypeError, match=r"to is missing, dead is unknown.*takes `dead: DeadJob`"):
        app.send.on_death(no_dead)
    with pytest.raises(ValueError, match="already has the on_death handler failed"):
        app.send.on_death(another)
    with pytest.raises(TypeError, match="on_death must be the name of a kind"):
        app.handler(on_death=app.failed)
    for bad in (0, "-1s", "200 years", datetime.now(UTC)):
        with pytest.raises(ValueError, match=r"^expires=.*duration"):
            app.send.options(expires=bad)


def unannotated(dead):
    return type(dead).__name__


def as_dict(dead: dict):
    return type(dead).__name__


def as_object(dead: DeadJob):
    return type(dead).__name__


@pytest.mark.parametrize(("function", "gets"), [(unannotated, "dict"), (as_dict, "dict"), (as_object, "DeadJob")])
@pytest.mark.parametrize("by_name", [False, True])
def test_deployment_warns_of_a_handler_without_an_annotation(conn, dsn, lines, function, gets, by_name):
    jobs = Jobs(max_attempts=1)
    charge = jobs.handler("charge", **({"on_death": function.__name__} if by_name else {}))(lambda: 1 / 0)
    (jobs.handler if by_name else charge.on_death)(function)
    for _ in range(2):
        jobs.install(dsn)
    warnings = [each.getMessage() for each in lines.records if each.levelname == "WARNING"]
    assert len(warnings) == (2 if function is unannotated else 0)
    assert all("unannotated, its on_death handler, will get a dict" in each for each in warnings)

    charge.enqueue(conn)
    run_due(conn, jobs, raise_errors=False)
    assert results(conn) == [gets]
