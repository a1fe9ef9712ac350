"""A project with django-tenants, which runs `migrate` for each new customer's schema."""

import sys
from types import SimpleNamespace

import pytest
from psycopg.conninfo import conninfo_to_dict

from docpages import blocks
from factories.jobs import enqueue, rows, value
from libraries import install_into
from orms import configure_django
from runnerkit import jobrunner
from servers.cluster import ROOT

FILES = {
    "settings.py": """
import os

DATABASES = {"default": {"ENGINE": "django_tenants.postgresql_backend", "USER": os.environ["LOGIN"], **%(database)r}}
DATABASES["default"]["CONN_MAX_AGE"] = 600
DATABASE_ROUTERS = ["django_tenants.routers.TenantSyncRouter"]
SHARED_APPS = ["django_tenants", "django.contrib.contenttypes", "jobrunner.django", "customers"]
TENANT_APPS = ["shop"]
INSTALLED_APPS = SHARED_APPS + TENANT_APPS
TENANT_MODEL = "customers.Client"
TENANT_DOMAIN_MODEL = "customers.Domain"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
""",
    "customers/migrations/__init__.py": "",
    "customers/models.py": """
from django_tenants.models import DomainMixin, TenantMixin

class Client(TenantMixin): ...
class Domain(DomainMixin): ...
""",
    "shop/migrations/__init__.py": "",
    "shop/models.py": """
from django.db import models

class Order(models.Model):
    status = models.TextField(default="new")
""",
    "shop/tasks.py": """
import os
from jobrunner.django import jobs

@jobs.handler("export", max_running=int(os.environ["LIMIT"]))
def export(): ...

@jobs.handler("stray")
def stray(schema: str):
    from django.db import connection

    with connection.cursor() as cursor:
        cursor.execute("insert into public.seen values (%%s || ' ' || current_schema())", [connection.schema_name])
    connection.set_schema(schema)
    connection.cursor().execute("select 1")
""",
}
SIGN_UP = """
from django.db import connection
from django_tenants.utils import schema_context
from customers.models import Client
from shop.jobs import ship_order
from shop.models import Order

for name in ("north", "south"):
    Client.objects.create(schema_name=name)
    with schema_context(name):
        order = Order.objects.create()
        if name == "north":
            ship_order.enqueue(schema=connection.schema_name, order_id=order.id)
"""


@pytest.mark.parametrize(("schema", "installs"), [("north", False), ("public", True)])
def test_only_the_migration_of_the_public_schema_installs_the_queue(monkeypatch, schema, installs):
    configure_django()
    from jobrunner.django import migrate

    calls = []
    monkeypatch.setattr(migrate, "connections", {"default": SimpleNamespace(vendor="postgresql", schema_name=schema)})
    monkeypatch.setattr(migrate, "_install", lambda **options: calls.append(options) or True)
    migrate.install_queue(using="default")
    assert bool(calls) == installs


@pytest.mark.release
def test_sign_up_under_old_code_and_a_producers_login_leaves_the_queue_alone(empty_dsn, connect, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    install_into(tmp_path / "libraries", "django-tenants")
    where = conninfo_to_dict(empty_dsn)
    database = {"NAME": where["dbname"], "HOST": where["host"], "PORT": where["port"]}
    [recipe] = (each.text for each in blocks(ROOT / "docs/start/django.md") if "schema_context" in each.text)
    for name, text in (FILES | {"shop/jobs.py": recipe}).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text % {"database": database})

    def manage(*arguments, login=where["user"], limit="2"):
        variables = {"DJANGO_SETTINGS_MODULE": "settings", "PYTHONPATH": "libraries", "LOGIN": login, "LIMIT": limit}
        with jobrunner(empty_dsn, "-m", "django", *arguments, program=sys.executable, **variables) as command:
            assert command.end() == 0, command.out + command.log

    manage("makemigrations")
    manage("migrate")
    admin, web = connect(dsn=empty_dsn), f"{where['dbname']}_web"
    admin.execute(f"""
        create role {web} login in role mdm_producer;
        grant create on database {where["dbname"]} to {web};
        grant all on all tables in schema public to {web}""")
    manage("shell", "-c", SIGN_UP, login=web, limit="20")
    assert value(admin, "select max_running from mdm.aa_job_kind where job_kind = 'export'") == 2

    manage("jobrunner", "--drain")
    found = rows(admin, "select n.status as north, s.status as south from north.shop_order n, south.shop_order s")
    assert found == [{"north": "shipped", "south": "new"}]

    admin.execute("create table public.seen (schemas text)")
    for schema in ("north", "south", "north"):
        enqueue(admin, "stray", {"schema": schema})
    manage("jobrunner", "--drain", "--concurrency", "1")
    assert value(admin, "select array_agg(schemas) from public.seen") == ["public public"] * 3
