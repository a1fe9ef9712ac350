"""After a migration, the connections of Django and SQLAlchemy fail at most one attempt."""

from pathlib import Path

import pytest

from factories.jobs import enqueue_many, make_kind, statuses
from runnerkit import eventually, jobrunner

pytestmark = pytest.mark.slow

HANDLERS = """
import os

import django
from django.conf import settings
from django.db import connections
from psycopg.conninfo import conninfo_to_dict
from sqlalchemy import URL, create_engine, text
from sqlalchemy.ext.asyncio import create_async_engine

where = conninfo_to_dict(os.environ["JOBRUNNER_DSN"])
address = {name: where[name] for name in ("host", "port", "user")}
database = {"ENGINE": "django.db.backends.postgresql", "NAME": where["dbname"], "CONN_MAX_AGE": None}
database |= {name.upper(): value for name, value in address.items()}
preparing = {"server_side_binding": True, "prepare_threshold": 0}
pool = {"pool": {"min_size": 1, "max_size": 1}}
settings.configure(
    DATABASES={
        "default": database,
        "preparing": database | {"OPTIONS": preparing},
        "pooled": database | {"CONN_MAX_AGE": 0, "OPTIONS": preparing | pool},
    }
)
django.setup()
READ = text("select * from item")

def url(driver):
    return URL.create(f"postgresql+{driver}", database=where["dbname"], query=address)

def with_django(alias):
    def read(job, ctx):
        with connections[alias].cursor() as cursor:
            cursor.execute("select * from item where id = %s", [1])
    return read

def with_sqlalchemy(**options):
    engine = create_engine(url("psycopg"), **options)
    def read(job, ctx):
        with engine.begin() as connection:
            connection.execute(READ)
    return read

async_engine = create_async_engine(url("asyncpg"))

async def with_asyncpg(job, ctx):
    async with async_engine.begin() as connection:
        await connection.execute(READ)

HANDLERS = {
    "django": with_django("default"),
    "django_preparing": with_django("preparing"),
    "django_pooled": with_django("pooled"),
    "sqlalchemy": with_sqlalchemy(),
    "sqlalchemy_autocommit": with_sqlalchemy(isolation_level="AUTOCOMMIT"),
    "asyncpg": with_asyncpg,
}
"""
PREPARING = ["django_preparing", "django_pooled", "sqlalchemy", "sqlalchemy_autocommit", "asyncpg"]


def test_connections_of_orms_recover_from_a_migration(conn, dsn, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("reading.py").write_text(HANDLERS)
    conn.execute("create table public.item as select 1 as id")
    kinds = [make_kind(conn, kind, max_attempts=1) for kind in ["django", *PREPARING]]

    def run_jobs():
        for kind in kinds:
            enqueue_many(conn, kind, 8)
        eventually(lambda: statuses(conn).keys() <= {"done", "dlq"})

    with jobrunner(dsn, "--handlers", "reading", "--concurrency", "1"):
        run_jobs()
        conn.execute("alter table public.item add note text")
        run_jobs()
    dead = [kind for (kind,) in conn.execute("select job_kind from mdm.aa_job where status = 'dlq'")]
    assert sorted(dead) == sorted(PREPARING)
