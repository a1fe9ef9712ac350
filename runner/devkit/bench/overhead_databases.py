"""The databases of the scenario overhead: a platform with and without us or its policies, and our stand-ins."""

import os
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final

import psycopg
from commits import ROOT
from kit import Bench
from psycopg.conninfo import conninfo_to_dict, make_conninfo
from tables import Connection, settle

from devkit.plan_answers import accept_suggestions

PLATFORM: Final = ROOT / "tests/support/hostplatform/policy_platform.sql"
PLAN: Final = "import sys; from jobrunner.schema.plan import plan; print(plan(sys.argv[1]))"
ENTITIES: Final = 2000  # of each tenant
TENANT: Final = "aaaaaaaa-0000-0000-0000-000000000001"
PRINCIPAL: Final = "aaaaaaaa-1111-0000-0000-000000000001"
TYPE: Final = "aaaaaaaa-2222-0000-0000-000000000001"
ROLES: Final = """
    create role plat_owner login createrole;
    create role plat_app login;
    create role installer login createrole in role plat_owner"""
DROP_POLICIES: Final = """
    do $$
    declare
      t regclass;
    begin
      for t in select polrelid from pg_policy loop
        execute format('drop policy tenant_isolation on %1$s; alter table %1$s disable row level security', t);
      end loop;
    end $$"""
FILL_STAND_INS: Final = f"""
    grant mdm_producer to plat_app;
    grant select on mdm.ddm_entity_type, mdm.ddm_entity_type_attribute to plat_app;
    grant select, insert, update on mdm.ddm_entity, mdm.ddm_attachment, mdm.aa_outbox_event to plat_app;
    insert into mdm.aa_tenant (id) values ('{TENANT}');
    insert into mdm.ddm_entity_type (id, type_key) values ('{TYPE}', 'supplier');
    insert into mdm.ddm_entity_type_attribute (entity_type_id, attribute_key, data_type, searchable)
    values ('{TYPE}', 'city', 'string', true);
    insert into mdm.ddm_entity (tenant_id, entity_type_id, entity_key)
    select '{TENANT}', '{TYPE}', 'S-' || n from generate_series(1, {ENTITIES}) n"""
BIND: Final = f"""
    with principal as (
      insert into mdm.aa_principal (name, role_name, principal_type, display_name)
      values ('bound', %s, 'service_account', 'Bound')
      returning id)
    insert into mdm.aa_principal_tenant (principal_id, tenant_id) select id, '{TENANT}' from principal"""

# What the application's statements must spell differently. Only the platform's entities have a name.
OWN_NAMES: Final = frozendict(
    key="code", name=", name", a_name=", 'Supplier'", outbox="aa_outbox_event", object="aggregate"
)
RENAMED: Final = OWN_NAMES | {"key": "entity_key", "outbox": "platform_outbox_event"}
STAND_IN_NAMES: Final = OWN_NAMES | {"key": "entity_key", "name": "", "a_name": "", "object": "object"}


@dataclass(frozen=True, slots=True)
class Setup:
    """A database and its writer."""

    name: str
    is_platform: bool = True  # or else the stand-ins, which have neither a policy nor a feed
    has_policies: bool = True
    is_installed: bool = True
    commit: str = ""
    bound_login: str = ""
    isolation: str = r"read\ committed"

    @property
    def names(self) -> Mapping[str, str]:
        return STAND_IN_NAMES if not self.is_platform else RENAMED if self.is_installed else OWN_NAMES


@contextmanager
def database(bench: Bench, setup: Setup, like: str = "") -> Iterator[str]:
    """Yield a superuser's DSN for a new database, or for a copy of the one with the DSN `like`."""
    if like:
        with bench.empty_database(str(conninfo_to_dict(like)["dbname"])) as dsn:
            if setup.bound_login:
                with psycopg.connect(dsn) as conn:
                    conn.execute(BIND, (setup.bound_login,))
            yield dsn
        return
    with bench.empty_database() if setup.is_platform else bench.database(setup.commit) as dsn:
        with psycopg.connect(dsn, autocommit=True) as conn:
            if setup.is_platform:
                _create_platform(bench, setup, conn, dsn)
            else:
                conn.execute(FILL_STAND_INS.encode())
            settle(conn)
        yield dsn


def connect_application(dsn: str, setup: Setup) -> Connection:
    """Log in as the application, with its tenant set."""
    settings = {
        "app.tenant_id": TENANT,
        "app.principal_id": PRINCIPAL,
        "default_transaction_isolation": setup.isolation,
    }
    options = " ".join(f"-c {name}={value}" for name, value in settings.items())
    return psycopg.connect(dsn, user="plat_app", options=options, autocommit=True)


def _create_platform(bench: Bench, setup: Setup, conn: Connection, dsn: str) -> None:
    conn.execute(f"alter database {conn.info.dbname} owner to plat_owner".encode())
    with psycopg.connect(dsn, user="plat_owner", options=f"-c platform.entities={ENTITIES}") as owner:
        owner.execute(PLATFORM.read_bytes())
        if not setup.has_policies:
            owner.execute(DROP_POLICIES)
    if setup.is_installed:
        installer_dsn = make_conninfo(dsn, user="installer")
        environ = {**os.environ, "PYTHONPATH": str(bench.sources(setup.commit))}
        file = subprocess.check_output([sys.executable, "-c", PLAN, installer_dsn], env=environ, encoding="utf-8")
        with psycopg.connect(installer_dsn, autocommit=True) as installer:
            installer.execute(accept_suggestions(file).encode())
            installer.execute("select mdm.set_job_kind('noop')")
