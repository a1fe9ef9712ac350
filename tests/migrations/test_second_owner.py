"""The roles belong to the server, so an installation must not give its login another owner's jobs."""

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from copies import dump_text, load
from factories.jobs import value
from incli import run
from installed import hand_to_plain_owner, try_install
from jobrunner import schema
from servers.cluster import running_server

REFUSAL = "could then read and change the jobs in database shop"
SEVERAL_DATABASES = "docs/explanation/roles.md#several-databases-on-one-server"


@pytest.fixture(scope="module")
def server():
    """A server whose database `shop` belongs to the superuser, and was installed by the login `project`."""
    with running_server() as server, psycopg.connect(server.dsn(), autocommit=True) as admin:
        admin.execute("create database shop")
        admin.execute("create role project login createrole createdb; grant create on database shop to project")
        schema.migrate(make_conninfo(server.dsn("shop"), user="project"), engine_only=True)
        yield server


@pytest.fixture
def admin(server, connect):
    return connect(dsn=server.dsn())


@pytest.fixture
def second(server, admin):
    """The DSN of a new database's owner, who can grant itself the roles on every version of PostgreSQL."""
    admin.execute("create database second")
    dsn = hand_to_plain_owner(server.dsn("second"), "second_owner", "createrole")
    if admin.info.server_version >= 160000:
        roles = "mdm_owner, mdm_platform, mdm_entity_owner"
        admin.execute(f"grant {roles} to second_owner with admin true, inherit false, set false")
    yield dsn
    admin.execute("drop database second with (force)")
    admin.execute("drop role second_owner; grant connect on database shop to public")


def memberships(admin):
    return value(admin, "select array_agg(m::text order by m::text) from pg_auth_members m")


@pytest.mark.parametrize("is_copy", [False, True])
def test_second_owner_is_refused_and_keeps_no_grant(server, admin, second, is_copy):
    if is_copy:
        load(server, second, dump_text(server, server.dsn("shop"), "-O -x"))
    before = memberships(admin)
    for code, *said in (run(second, "migrate", "--engine"), try_install(server, second, "engine.sql")):
        assert code == 3
        assert REFUSAL in said[-1]
        assert SEVERAL_DATABASES in said[-1]
    assert memberships(admin) == before

    assert run(second, "migrate", "--engine", "--no-roles")[0] == 0
    assert memberships(admin) == before


def test_second_owner_installs_once_it_cannot_connect_to_the_first_database(admin, second):
    admin.execute("revoke connect on database shop from public")
    schema.migrate(second, engine_only=True)
    assert value(admin, "select pg_has_role('second_owner', 'mdm_owner', 'usage')")


def test_runners_login_makes_a_test_database_although_another_login_has_installed(admin, second):
    admin.execute("grant mdm_worker to second_owner")
    schema.migrate(second, engine_only=True)
    assert schema.check(second).current


@pytest.mark.parametrize("login", ["project", "superuser"])
def test_test_database_and_scratch_database_install_beside_the_project(server, admin, login):
    login = server.superuser if login == "superuser" else login
    admin.execute(f"create database scratch owner {login}")
    try:
        dsn = make_conninfo(server.dsn("scratch"), user=login)
        schema.migrate(dsn, engine_only=True)
        assert schema.check(dsn).current
    finally:
        admin.execute("drop database scratch with (force)")
