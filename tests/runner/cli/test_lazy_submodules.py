"""A package's handlers and schedules are found even if it imports their modules lazily."""

import asyncio
import os
import subprocess
import sys
from importlib import import_module
from pathlib import Path

import pytest

from factories.schedules import YEARLY
from jobrunner.cli.discovery import load_handlers
from jobrunner.errors import UsageError
from jobrunner.kinds import HANDLERS

FILES = {
    "lazyshop/__init__.py": "lazy from . import heavy",
    "lazyshop/heavy.py": "raise AssertionError('was imported')",
    "lazyshop/jobs/__init__.py": """
from jobrunner import Jobs
lazy import absent_library
lazy from lazyshop.heavy import model
lazy from .absent import extra
lazy from .send import send
lazy import lazyshop.jobs.reports.daily

jobs = Jobs()

@jobs.handler
def own(): ...
""",
    "lazyshop/jobs/unused.py": "raise AssertionError('was imported')",
    "lazyshop/jobs/send.py": "from . import jobs\nlazy from . import sms\n@jobs.handler\ndef send(): ...",
    "lazyshop/jobs/sms.py": "from . import jobs\n@jobs.handler\ndef text(): ...",
    "lazyshop/jobs/reports/__init__.py": "",
    "lazyshop/jobs/reports/daily.py": f"from .. import jobs\n@jobs.every({YEARLY!r})\ndef report(): ...",
}
KINDS = {"own", "send", "text", "report"}


def write(files):
    for name, text in files.items():
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(text)


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    write(FILES)
    yield
    for name in [name for name in [*sys.modules, *sys.lazy_modules] if name.startswith("lazyshop")]:
        sys.modules.pop(name, None)
        sys.lazy_modules.discard(name)


@pytest.mark.parametrize("module", ["lazyshop.jobs", "lazyshop"])
def test_option_finds_them(module):
    assert load_handlers([module]).keys() - HANDLERS.keys() == KINDS


def test_entry_point_finds_them():
    points = "[jobrunner.handlers]\nshop = lazyshop.jobs:jobs"
    write({"lazyshop-1.dist-info/METADATA": "Name: lazyshop", "lazyshop-1.dist-info/entry_points.txt": points})
    assert load_handlers([]).keys() - HANDLERS.keys() == KINDS


def test_function_with_the_name_of_its_module_is_not_replaced_by_it():
    load_handlers(["lazyshop.jobs"])
    assert import_module("lazyshop.jobs").send.job_kind == "send"


def test_broken_submodule_is_reported_each_time():
    write({"lazyshop/jobs/sms.py": "import absent_library"})
    for _ in range(2):
        with pytest.raises(UsageError, match=r"lazyshop\.jobs cannot be imported: .*absent_library"):
            load_handlers(["lazyshop.jobs"])


@pytest.mark.slow
def test_install_registers_them(conn, dsn):
    import_module("lazyshop.jobs").jobs.install(dsn)
    assert {kind for (kind,) in conn.execute("select job_kind from mdm.v_job_kind")} >= KINDS
    assert ("report",) in conn.execute("select job_kind from mdm.v_job_schedule").fetchall()


def test_runner_in_the_application_serves_them(dsn):
    async def serve(jobs):
        async with jobs.running(dsn, kinds=["text"]):
            return set(jobs)

    assert asyncio.run(serve(import_module("lazyshop.jobs").jobs)) == KINDS


@pytest.mark.slow
def test_django_finds_them():
    databases = {"default": {"ENGINE": "django.db.backends.postgresql"}}
    write({"settings.py": f"INSTALLED_APPS = ['jobrunner.django', 'lazyshop']\nDATABASES = {databases}"})
    program = "import django; django.setup(); from jobrunner.django import handlers; print(*handlers())"
    environ = os.environ | {"DJANGO_SETTINGS_MODULE": "settings"}
    done = subprocess.run([sys.executable, "-c", program], env=environ, capture_output=True, text=True)
    assert set(done.stdout.split()) == KINDS, done.stderr
