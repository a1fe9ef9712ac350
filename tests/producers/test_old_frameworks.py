"""A framework that is too old is refused at its first use with us, and a newer one never."""

from contextlib import nullcontext

import django
import pytest
import sqlalchemy

from factories.jobs import enqueue, job, make_kind, value
from jobrunner import Jobs
from jobrunner.errors import UsageError
from jobrunner.integrations.django import version as of_django
from jobrunner.integrations.django.connections import with_fresh_connections
from jobrunner.integrations.sqlalchemy import version as of_sqlalchemy
from jobrunner.testing import run_due
from orms import django_connection, sqlalchemy_connection, sqlalchemy_session


@pytest.fixture
def pretend(monkeypatch, conn):
    make_kind(conn, "greet")

    def set_version(module, text):
        monkeypatch.setattr(module, "__version__", text)
        monkeypatch.setattr(module, "VERSION", tuple(map(int, text.split(".")[:2])), raising=False)

    checks = (of_django.require_supported, of_sqlalchemy.require_supported)
    for check in checks:
        check.cache_clear()
    yield set_version
    for check in checks:
        check.cache_clear()


@pytest.mark.parametrize(
    ("opened", "module", "version", "is_refused"),
    [
        (sqlalchemy_session, sqlalchemy, "1.4.54", True),
        (sqlalchemy_connection, sqlalchemy, "1.4.54", True),
        (sqlalchemy_session, sqlalchemy, "10.0.0b1", False),
        (django_connection, django, "4.2.30", True),
        (django_connection, django, "2028.1", False),
    ],
)
def test_enqueue_refuses_only_an_old_version(conn, dsn, pretend, opened, module, version, is_refused):
    greet = Jobs().handler("greet")(lambda job, ctx: None)
    refusal = pytest.raises(UsageError, match=f"{version} is not supported: install version")
    with opened(dsn) as (transaction, _), refusal if is_refused else nullcontext():
        pretend(module, version)
        greet.enqueue(transaction)
    assert value(conn, "select count(*) from mdm.aa_job") == (not is_refused)


def test_runner_refuses_an_old_django(pretend):
    pretend(django, "5.1.15")
    with pytest.raises(UsageError, match=r"Django 5\.1\.15 is not supported: install version 5\.2 or newer"):
        with_fresh_connections(lambda job, ctx: None)


@pytest.mark.parametrize("opened", [sqlalchemy_session, sqlalchemy_connection])
def test_step_refuses_an_old_sqlalchemy(conn, dsn, pretend, opened):
    def handler(job, ctx):
        with opened(dsn) as (_, execute):
            ctx.step("read", lambda: execute("select 1").scalar())

    job_id = enqueue(conn, "greet", max_attempts=1)
    pretend(sqlalchemy, "1.4.54")
    with conn.transaction():
        run_due(conn, {"greet": handler}, raise_errors=False)
    assert "SQLAlchemy 1.4.54 is not supported" in job(conn, job_id)["last_error"]
