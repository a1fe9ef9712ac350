"""`manage.py jobrunner` asks the project's database backend for each connection's password."""

import json
import sys
from contextlib import closing
from time import sleep

import pytest
from psycopg.conninfo import conninfo_to_dict

from factories.jobs import enqueue, job, status
from jobrunner.integrations.django.health import FRESH_SECONDS
from rotation import GROUP, SECRET, ending
from runnerkit import Command, eventually

pytestmark = pytest.mark.slow

FILES = {
    "manage.py": "from django.core.management import execute_from_command_line\nexecute_from_command_line()\n",
    "token_settings.py": """
from psycopg.conninfo import conninfo_to_dict
from rotating import current_dsn
import json, os

first = conninfo_to_dict(current_dsn())
DATABASES = {"default": {"ENGINE": os.environ["ENGINE"], "NAME": first["dbname"], "HOST": first["host"],
                         "PORT": first["port"], "USER": first["user"], "PASSWORD": first["password"]}}
DATABASES["default"] |= json.loads(os.environ["DATABASE"])
INSTALLED_APPS = ["jobrunner.django"]
TASKS = {"default": {"BACKEND": "jobrunner.django.Backend"}}
""",
    "orm.py": """
from django.db import connection, transaction
from django_tasks import task
from django_tasks.signals import task_finished
import rotating

@task
def read():
    connection.cursor().execute("select from public.effect")

def finished(task_result, **_):
    print("finished", task_result.status, flush=True)

task_finished.connect(finished)

def writes(job, ctx):
    with transaction.atomic():
        rotating.waits(job, ctx)
        connection.cursor().execute("insert into public.effect values (%s)", [job.id])
        ctx.finish(connection)

HANDLERS = {"waits": writes}
""",
    "tokens/__init__.py": "",
    "tokens/base.py": """
from django.db.backends.postgresql import base
from psycopg.conninfo import conninfo_to_dict
from rotating import current_dsn

class DatabaseWrapper(base.DatabaseWrapper):
    def get_connection_params(self):
        now = conninfo_to_dict(current_dsn())
        return super().get_connection_params() | {"user": now["user"], "password": now["password"]}
""",
}
PRODUCER = """
import rotating
from celery import Celery
from jobrunner.celery import attach

app = Celery()
jobs = attach(app)
task = app.task(name="sent")(rotating.current_dsn)
jobs.install({installer!r})
task.delay()
rotating.waits(None, None)
task.delay()
"""


def manage(login, engine, *arguments, command=("jobrunner", "--handlers=rotating", "--kinds=connects"), **database):
    (login.folder / "tokens").mkdir(exist_ok=True)
    for name, text in FILES.items():
        (login.folder / name).write_text(text)
    arguments = (str(login.folder / "manage.py"), *command, *arguments)
    variables = {"DJANGO_SETTINGS_MODULE": "token_settings", "ENGINE": engine, "PYTHONPATH": str(login.folder)}
    variables["DATABASE"] = json.dumps(database)
    # DATABASES wins over both variables.
    return closing(Command("host=/absent", *arguments, program=sys.executable, JOBRUNNER_DSN_FROM="no:ne", **variables))


@pytest.mark.parametrize("supervised", [(), ("--processes", "1")], ids=["alone", "supervised"])
def test_token_backend_needs_no_setting(admin, login, supervised):
    first = login.password
    with manage(login, "tokens", *supervised) as runner:
        eventually(lambda: runner.events("runner_started") or runner.process.poll())
        assert runner.process.poll() is None, runner.log
        login.rotate()
        login.end_sessions()
        job_id = enqueue(admin, "connects")
        eventually(lambda: status(admin, job_id) == "done")
        assert SECRET not in runner.log
    assert job(admin, job_id)["attempts"] == 1
    assert conninfo_to_dict((login.folder / "variable").read_text())["password"] == first


def test_password_of_the_settings_is_fixed(admin, login):
    login.shorten_lockout()
    with manage(login, "django.db.backends.postgresql") as runner:
        eventually(lambda: runner.events("runner_started"))
        login.rotate()
        enqueue(admin, "connects")
        assert runner.end() == 4
        assert "refused the password for two minutes" in runner.log


@pytest.mark.parametrize(
    "database",
    [{"CONN_MAX_AGE": 600}, {"CONN_MAX_AGE": 600, "OPTIONS": {"assume_role": GROUP}}, {"OPTIONS": {"pool": True}}],
    ids=["kept", "assumed", "pooled"],
)
def test_backend_with_a_new_role_costs_no_attempt(admin, login, database):
    assumes_role = "assume_role" in database.get("OPTIONS", {})
    login.replace_role(assumes_role=assumes_role)
    interrupted = enqueue(admin, "waits")
    command = ("jobrunner", "--handlers=orm", "--kinds=waits", "--concurrency=1")
    with manage(login, "tokens", command=command, **database) as runner:
        eventually((login.folder / "waiting").exists)
        login.end_lease(assumes_role=assumes_role)
        (login.folder / "go").touch()
        assert ending(admin, interrupted) == "done", runner.log
        sleep(2 * FRESH_SECONDS)  # until then, the connection is not tested
        login.end_lease(assumes_role=assumes_role)
        later = enqueue(admin, "waits")
        assert ending(admin, later) == "done", runner.log
    assert job(admin, interrupted)["releases"] == 1
    assert job(admin, later)["releases"] == 0


def test_task_whose_login_is_refused_is_released_without_a_failure(admin, login):
    first = login.password
    admin.execute(f"grant mdm_admin to {login.user}")  # to register the task's kind
    with manage(
        login,
        "django.db.backends.postgresql",
        command=("jobrunner", "--handlers=orm,jobrunner.django", "--concurrency=1"),
    ) as runner:
        eventually(lambda: runner.events("runner_started"))
        payload = {"django_task": "orm.read", "args": [], "kwargs": {}}
        assert ending(admin, enqueue(admin, "django.default", payload)) == "done"  # opens the worker's own connection
        login.rotate()
        job_id = enqueue(admin, "django.default", payload)
        eventually(lambda: job(admin, job_id)["last_error"])
        assert job(admin, job_id)["last_error"].startswith("released: LoginLost_1: the runner cannot log in")
        login.rotate(first)
        assert ending(admin, job_id) == "done"
        assert "SUCCESSFUL" in runner.out
        assert "FAILED" not in runner.out


def test_celery_producer_replaces_djangos_connection(admin, guarded_server, login):
    program = PRODUCER.format(installer=guarded_server[1].dsn())
    with manage(login, "tokens", command=("shell", "-c", program)) as producer:
        eventually(lambda: (login.folder / "waiting").exists() or producer.process.poll())
        login.end_lease()
        (login.folder / "go").touch()
        assert producer.end() == 0, producer.log
    assert admin.execute("select from mdm.aa_job where job_kind = 'sent'").rowcount == 2
