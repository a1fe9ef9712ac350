"""`manage.py jobrunner` asks the project's database backend for each connection's password."""

import sys
from contextlib import closing

import pytest
from psycopg.conninfo import conninfo_to_dict

from factories.jobs import enqueue, job, status
from rotation import SECRET
from runnerkit import Command, eventually

pytestmark = pytest.mark.slow

FILES = {
    "manage.py": "from django.core.management import execute_from_command_line\nexecute_from_command_line()\n",
    "token_settings.py": """
from psycopg.conninfo import conninfo_to_dict
from rotating import current_dsn
import os

first = conninfo_to_dict(current_dsn())
DATABASES = {"default": {"ENGINE": os.environ["ENGINE"], "NAME": first["dbname"], "HOST": first["host"],
                         "PORT": first["port"], "USER": first["user"], "PASSWORD": first["password"]}}
INSTALLED_APPS = ["jobrunner.django"]
""",
    "tokens/__init__.py": "",
    "tokens/base.py": """
from django.db.backends.postgresql import base
from psycopg.conninfo import conninfo_to_dict
from rotating import current_dsn

class DatabaseWrapper(base.DatabaseWrapper):
    def get_connection_params(self):
        return super().get_connection_params() | {"password": conninfo_to_dict(current_dsn())["password"]}
""",
}


def manage(login, engine, *arguments):
    (login.folder / "tokens").mkdir()
    for name, text in FILES.items():
        (login.folder / name).write_text(text)
    arguments = (str(login.folder / "manage.py"), "jobrunner", "--handlers=rotating", "--kinds=connects", *arguments)
    variables = {"DJANGO_SETTINGS_MODULE": "token_settings", "ENGINE": engine, "PYTHONPATH": str(login.folder)}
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
