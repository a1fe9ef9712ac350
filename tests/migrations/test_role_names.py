"""A first installation does not take over a platform's role that has one of our names."""

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from factories.jobs import enqueue, make_tenant, status, value
from incli import run
from installed import dump, notices_of, try_install
from jobrunner import schema
from jobrunner.errors import SchemaError

pytestmark = pytest.mark.slow

REFUSAL = "would take over a role of yours"
PLATFORM = """
    create table mdm.supplier (name text);
    create function mdm.suppliers() returns bigint return 0"""


def run_plain_sql(conn):
    conn.execute(run("", "migrate", "--sql")[1].encode())


def test_every_installer_refuses_and_a_renamed_role_keeps_its_rights(own_server, connect):
    dsn = own_server.dsn()
    conn = connect(dsn=dsn)
    conn.execute("create role mdm_owner login; create role app login; create schema mdm authorization mdm_owner")
    connect(dsn=dsn, user="mdm_owner").execute(f"{PLATFORM}; grant usage on schema mdm to app")
    before = dump(own_server, dsn, seed=False)

    with pytest.raises(psycopg.Error) as plain:
        run_plain_sql(conn)
    outcomes = [run(dsn, "migrate", "--check")[::2], run(dsn, "migrate")[::2], try_install(own_server, dsn)]
    assert [code for code, _ in outcomes] == [3, 3, 3]
    for said in (str(plain.value), *(said for _, said in outcomes)):
        assert f"{REFUSAL} that has one of its names: mdm_owner owns table mdm.supplier" in said
        assert "installation.md#a-role-has-one-of-our-names" in said
    assert dump(own_server, dsn, seed=False) == before
    assert value(conn, "select array_agg(rolname::text) from pg_roles where rolname ~ '^mdm_'") == ["mdm_owner"]

    conn.execute("alter role mdm_owner rename to platform")
    schema.migrate(dsn)
    assert value(connect(dsn=dsn, user="app"), "select mdm.suppliers()") == 0
    connect(dsn=dsn, user="platform").execute("create table mdm.customer ()")
    assert status(conn, enqueue(conn)) == "pending"


@pytest.mark.parametrize(
    ("setup", "named"),
    [
        ("alter schema mdm owner to mdm_admin", "mdm_admin owns schema mdm"),
        ("alter table mdm.supplier owner to mdm_owner", "mdm_owner owns table mdm.supplier"),
        ("alter table mdm.supplier owner to mdm_platform", "mdm_platform owns table mdm.supplier"),
    ],
)
def test_role_without_a_login_is_refused_where_another_database_has_our_roles(empty_dsn, dsn, connect, setup, named):
    conn = connect(dsn=empty_dsn)
    conn.execute(f"create schema mdm; {PLATFORM}; {setup}")
    with pytest.raises(SchemaError, match=f"{REFUSAL}.*{named}"):
        schema.check(empty_dsn)
    assert schema.check(empty_dsn, engine_only=True, no_roles=True).migrations
    conn.execute(setup.rpartition(" ")[0] + " current_user")
    assert schema.check(empty_dsn).migrations


def test_empty_schema_that_was_provided_for_our_owner_is_accepted(empty_dsn, dsn, connect, caplog):
    connect(dsn=empty_dsn).execute("create schema mdm authorization mdm_owner")
    assert schema.check(empty_dsn).migrations
    assert "name reserved" not in caplog.text


@pytest.mark.parametrize("lost", ["nothing", "the stand-ins", "the privileges"])
def test_installing_again_accepts_what_our_roles_still_own(fresh_dsn, connect, lost):
    conn = connect(dsn=fresh_dsn)
    conn.execute("create table mdm.basket (); alter table mdm.basket owner to mdm_owner")
    if lost != "the stand-ins":
        make_tenant(conn)
    schema.uninstall(fresh_dsn)
    if lost == "the privileges":
        conn.execute("revoke all on schema mdm from mdm_worker, mdm_monitor")
    assert schema.check(fresh_dsn).migrations


def test_other_roles_with_our_names_are_warned_of_and_the_remedy_closes_the_queue(own_server, connect, caplog):
    dsn = own_server.dsn()
    conn = connect(dsn=dsn)
    conn.execute("create role mdm_worker login; create role mdm_admin; create role ada login in role mdm_admin")
    notices = notices_of(conn)
    schema.check(dsn)
    run_plain_sql(conn)
    for log in (caplog.text, "\n".join(notices)):
        assert "role mdm_admin has a name reserved for mdm jobs, and is granted to ada" in log
        assert "role mdm_worker has a name reserved for mdm jobs, and can log in" in log
    caplog.clear()
    schema.migrate(dsn)
    assert "name reserved" not in caplog.text, "an upgrade does not warn"

    conn.execute("alter role mdm_worker nologin; revoke mdm_admin from ada")
    with pytest.raises(psycopg.errors.InsufficientPrivilege):
        connect(dsn=make_conninfo(dsn, user="ada")).execute("select from mdm.v_job")
