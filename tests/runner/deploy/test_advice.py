"""Doing what a deployment advises keeps the schedules and jobs running."""

import logging
import re

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from factories.jobs import call, claim, enqueue, make_kind, refused, value
from factories.schedules import YEARLY
from factories.waits import start_parent, wait
from jobrunner import DeadJob, Jobs, PermanentError
from jobrunner.deploy.registration import Registered, log_outcome, register
from runnerkit import drain


@pytest.fixture
def deploy(dsn):
    """Registers handlers as an administrator, and returns the outcome for each kind."""
    return lambda jobs, **options: dict(register(make_conninfo(dsn, user="test_mdm_admin"), jobs, **options))


@pytest.fixture
def next_runs(conn, dsn):
    """Makes all schedules due, lets a runner work, and returns the kinds of the jobs that it has done."""

    def next_runs(jobs):
        conn.execute("update mdm.aa_job_schedule set next_at = now() - interval '2 years', due_at = now()")
        call(conn, "run_schedules")
        drain(make_conninfo(dsn, user="test_mdm_worker"), dict(jobs))
        return value(conn, "select array(select job_kind from mdm.aa_job where status = 'done' order by 1)")

    return next_runs


def sweep(): ...


def tidy(): ...


def periodic(function, defaults=None, **settings):
    jobs = Jobs(**defaults or {})
    jobs.every(YEARLY, **settings)(function)
    return jobs


def test_periodic_job_ignores_only_the_default_that_asks_for_a_tenant(conn, deploy, next_runs):
    jobs = periodic(sweep, {"tenant_required": True, "fair": True, "shared_limit": "customers", "max_attempts": 3})
    jobs.limit("customers", max_running_per_tenant=3)
    jobs.handler(tidy)
    deploy(jobs)
    assert next_runs(jobs) == ["sweep"]
    inherited = (
        "select fair and shared_limit = 'customers' and max_attempts = 3 from mdm.v_job_kind where job_kind = %s"
    )
    assert value(conn, inherited, "sweep")
    with refused("MJ005"):
        call(conn, "enqueue_job", job_kind="tidy")


def test_reaction_to_a_periodic_job_needs_no_tenant_either(deploy, next_runs):
    jobs = Jobs(tenant_required=True)

    @jobs.every(YEARLY)
    def audit():
        raise PermanentError("the books do not balance")

    @audit.on_death
    def alert(dead: DeadJob): ...

    deploy(jobs)
    assert next_runs(jobs) == ["alert"]


def test_deployment_starts_a_schedule_that_an_inherited_tenant_had_stopped(conn, deploy, next_runs):
    deploy(periodic(sweep))
    stopped = periodic(sweep, tenant_required=True)  # as 0.14.0 declared it under the default
    deploy(stopped)
    assert next_runs(stopped) == []
    assert "needs a tenant" in value(conn, "select problem from mdm.v_job_schedule")

    jobs = periodic(sweep, {"tenant_required": True})
    assert deploy(jobs) == {"sweep": "tenant_required changed to false"}
    deploy(stopped, mode="start")  # an old runner restarts
    assert next_runs(jobs) == ["sweep"]
    assert value(conn, "select problem from mdm.v_job_schedule") is None


def test_new_schedule_that_asks_for_a_tenant_is_refused_with_a_remedy(deploy, next_runs):
    with pytest.raises(psycopg.Error, match=r"write tenant_required=False in @jobs\.every"):
        deploy(periodic(sweep, tenant_required=True))
    jobs = periodic(sweep, tenant_required=False)
    deploy(jobs)
    assert next_runs(jobs) == ["sweep"]


@pytest.mark.parametrize("by_operator", [False, True])
def test_existing_schedule_that_needs_a_tenant_gets_a_warning_with_a_remedy(
    conn, dsn, deploy, next_runs, caplog, by_operator
):
    deploy(periodic(sweep))
    if by_operator:
        make_kind(conn, "sweep", tenant_required=True)
    for _ in range(2):
        [entry] = register(dsn, periodic(sweep) if by_operator else periodic(sweep, tenant_required=True))
        assert "write tenant_required=False in @jobs.every" in entry.outcome
    log_outcome(entry)
    assert caplog.records[-1].levelno == logging.WARNING
    jobs = periodic(sweep, tenant_required=False)
    assert deploy(jobs) == {"sweep": "tenant_required changed to false"}
    assert next_runs(jobs) == ["sweep"]


@pytest.mark.parametrize(
    "naming", [{}, {"prefix": "mail."}, {"dotted_names": True}, {"prefix": "mail.", "dotted_names": True}], ids=str
)
def test_renamed_periodic_handler_keeps_its_schedule(conn, deploy, next_runs, naming):
    [old] = deploy(periodic(sweep, naming))
    [new] = renamed = periodic(tidy, naming)
    [name] = re.findall(r'add name="(.+?)" to its decorator', deploy(renamed)[old])

    jobs = periodic(tidy, naming, name=name)
    outcomes = deploy(jobs)
    assert outcomes[old] == "unchanged"
    assert "if it is obsolete, drop it" in outcomes[new]
    call(conn, "drop_schedule", name=new)
    assert deploy(jobs) == {old: "unchanged"}
    assert next_runs(jobs) == [old]


def plain(function, defaults=None, **settings):
    jobs = Jobs(**defaults or {})
    jobs.handler(**settings)(function)
    return jobs


@pytest.mark.parametrize("naming", [{}, {"prefix": "mail.", "dotted_names": True}], ids=str)
def test_renamed_handler_keeps_the_jobs_of_both_its_names(conn, deploy, next_runs, naming):
    [old] = deploy(plain(sweep, naming))
    [new] = renamed = plain(tidy, naming)
    assert deploy(renamed) == {new: "registered"}
    for kind in old, new:
        enqueue(conn, kind)
    [old_name] = re.findall(r'add name="(.+?)" to its decorator', deploy(renamed)[old])

    jobs = Jobs(**naming)
    decorated = jobs.handler(name=old_name)(tidy)
    [new_name] = re.findall(r'add name="(.+?)" to its decorator', deploy(jobs)[new])
    jobs.handler(name=new_name)(decorated.__wrapped__)
    assert deploy(jobs) == {old: "unchanged", new: "unchanged"}
    assert next_runs(jobs) == [old, new]
    assert deploy(plain(tidy, naming, name=old_name)) == {old: "unchanged"}


@pytest.mark.parametrize("state", ["delayed", "waiting", "parked"])
def test_jobs_without_a_handler_get_a_note_before_they_can_start(conn, deploy, caplog, state):
    deploy(plain(sweep, name="parent"))
    if state == "delayed":
        enqueue(conn, "parent", available_at="2100-01-01")
    elif state == "waiting":
        wait(conn, start_parent(conn), {"signal": "review"})
    else:
        for _ in range(2):
            enqueue(conn, "parent", lock_key="k")
        claim(conn, "parent", limit=2)
    note = deploy(plain(tidy))["parent"]
    assert note == (
        'its pending jobs have no handler here: if the handler was renamed or moved, add name="parent" to its'
        " decorator: see docs/operate/deployment.md#rename-or-remove-a-handler"
    )
    with caplog.at_level(logging.INFO):
        log_outcome(Registered("parent", note))
    assert caplog.records[-1].levelno == logging.INFO
    assert "parent" not in deploy(plain(tidy), known=["parent"])


def test_note_on_jobs_fits_a_queue_and_spares_other_workers_kinds(conn, deploy):
    deploy(plain(sweep, name="django.mail"))
    enqueue(conn, "django.mail")
    enqueue(conn, make_kind(conn, "in_node"))
    outcomes = deploy(plain(tidy))
    assert outcomes.keys() == {"tidy", "django.mail"}
    assert "keep the old one until they have run" in outcomes["django.mail"]


@pytest.mark.slow
def test_login_that_may_not_count_jobs_still_registers(fresh_dsn, connect):
    connect(dsn=fresh_dsn).execute("revoke execute on function mdm.count_jobs from mdm_admin")
    assert dict(register(make_conninfo(fresh_dsn, user="test_mdm_admin"), plain(tidy))) == {"tidy": "registered"}


def test_kind_with_a_schedule_and_jobs_is_named_once(conn, dsn):
    register(dsn, periodic(sweep))
    enqueue(conn, "sweep")
    assert [entry.kind for entry in register(dsn, plain(tidy))] == ["tidy", "sweep"]


def test_one_dropped_schedule_is_restored_without_touching_other_overrides(conn, deploy, next_runs):
    jobs = periodic(sweep, timezone="Europe/Berlin", overlap=False)
    jobs.every(YEARLY, max_attempts=3)(tidy)
    deploy(jobs)
    make_kind(conn, "tidy", max_attempts=8)
    for name in jobs:
        call(conn, "drop_schedule", name=name)
    before = deploy(jobs)
    assert before["sweep"].endswith("kind-settings.md#restore-a-dropped-schedule")

    call(conn, "set_schedule", name="sweep", cron=YEARLY, job_kind="sweep", timezone="Europe/Berlin")
    call(conn, "alter_schedule", name="sweep", settings={"overlap": False})
    assert deploy(jobs) == {"sweep": "unchanged", "tidy": before["tidy"]}
    assert next_runs(jobs) == ["sweep"]


def test_step_beyond_its_field_is_refused_and_the_advised_interval_runs(deploy, next_runs):
    def declaring(cron):
        jobs = Jobs()
        jobs.every(cron)(sweep)
        return jobs

    with refused("MJ005", match="larger than its field"):
        deploy(declaring("*/90 * * * *"))
    deploy(declaring("90m"))
    with refused("MJ005", match="larger than its field"):
        deploy(declaring("*/90 * * * *"))
    assert next_runs(declaring("90m")) == ["sweep"]
