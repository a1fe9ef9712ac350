"""A Django project whose test database is made from a template that a runner has served."""

import sys

import pytest
from psycopg.conninfo import conninfo_to_dict

from factories.jobs import call, enqueue, make_kind, status
from runnerkit import jobrunner
from servers.cluster import end_sessions

pytestmark = pytest.mark.slow

FILES = {
    "settings.py": """
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", **%(database)r}}
INSTALLED_APPS = ["jobrunner.django", "shop"]
""",
    "shop/__init__.py": "",
    "shop/models.py": "",
    "shop/jobs.py": """
from jobrunner.django import jobs

@jobs.handler("greet")
def greet(): ...
""",
    "shop/tests.py": """
from django.db import connection
from django.test import TestCase
from jobrunner.django import jobs
from jobrunner.testing import run_due
from shop.jobs import greet

class Greeting(TestCase):
    def test_runs_only_its_own_job(self):
        greet.enqueue()
        self.assertEqual(len(run_due(connection, jobs)), 1)
""",
}


@pytest.fixture
def shop(migrated_server, connect):
    """The ID of a job that waits in the served database mdm."""
    conn = connect(dsn=migrated_server.dsn())
    call(conn, "announce_runner", runner_id="w1", kinds=[make_kind(conn, "greet")])
    call(conn, "set_schedule", name="nightly", cron="@yearly", job_kind="greet")
    job_id = enqueue(conn, "greet")
    end_sessions(connect(dsn=migrated_server.dsn("postgres")), "mdm")
    return job_id


@pytest.fixture
def manage(migrated_server, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)

    def run(name, test, *arguments, user=None):
        where = conninfo_to_dict(migrated_server.dsn())
        database = {"NAME": name, "HOST": where["host"], "USER": user or where["user"], "TEST": test}
        (tmp_path / "shop").mkdir(exist_ok=True)
        for path, text in FILES.items():
            (tmp_path / path).write_text(text % {"database": database})
        arguments = ("-m", "django", *arguments, "--settings", "settings", "--pythonpath", str(tmp_path))
        with jobrunner(migrated_server.dsn(name), *arguments, program=sys.executable) as command:
            assert command.end() == 0, command.log
            return command.log

    return run


@pytest.mark.parametrize("more", [{}, {"NAME": "scratch"}], ids=["default name", "own name"])
def test_copy_of_the_template_is_cleared_without_a_warning(migrated_server, shop, manage, connect, more):
    log = manage("mdm", {"TEMPLATE": "mdm", **more}, "test", "shop")
    assert "Ran 1 test" in log
    assert "copy" not in log
    assert status(connect(dsn=migrated_server.dsn()), shop) == "pending"


@pytest.mark.parametrize(("name", "template"), [("test_portal", "template0"), ("staging", "mdm")])
def test_any_other_copy_keeps_its_jobs_and_is_told_what_to_do(migrated_server, shop, manage, connect, name, template):
    connect(dsn=migrated_server.dsn("postgres")).execute(f"create database {name} template mdm")
    assert "select mdm.take_over_jobs()" in manage(name, {"TEMPLATE": template}, "migrate")
    assert status(connect(dsn=migrated_server.dsn(name)), shop) == "pending"


def test_login_that_may_not_clear_the_copy_still_migrates(migrated_server, shop, manage, connect):
    admin = connect(dsn=migrated_server.dsn("postgres"))
    admin.execute("create role app login in role mdm_admin, pg_read_all_data")
    admin.execute("create database test_mdm template mdm")
    manage("test_mdm", {"TEMPLATE": "mdm"}, "migrate", user="app")
    assert status(connect(dsn=migrated_server.dsn("test_mdm")), shop) == "pending"
