"""A service file leads to the same server as in psql."""

import socket
from contextlib import closing

import pytest
from psycopg.conninfo import conninfo_to_dict

from factories.jobs import enqueue, make_kind, status
from incli import run
from jobrunner.db.connect import Target
from jobrunner.db.connect import connect as open_connection
from jobrunner.db.dsn import resolve_dsn
from jobrunner.kinds.index.ddl import DdlSettings, ddl_session


@pytest.fixture
def staging(fresh_dsn, tmp_path, monkeypatch):
    """Define the service `staging` for the test's database, while the variables name another server."""
    where = {"port": "5432", **conninfo_to_dict(fresh_dsn)}

    def define(**changes):
        lines = [f"{key}={value}" for key, value in (where | changes).items()]
        (tmp_path / "services").write_text("\n".join(["[staging]", *lines, ""]))
        return where

    define()
    monkeypatch.setenv("PGSERVICEFILE", str(tmp_path / "services"))
    hosts = f"{tmp_path},{tmp_path}"  # psycopg would leave a single socket to libpq, which knows the service
    for name, value in {"PGHOST": hosts, "PGPORT": "1", "PGDATABASE": "live", "PGUSER": "nobody"}.items():
        monkeypatch.setenv(name, value)
    return define


def test_command_reaches_the_service_whatever_the_variables_say(connect, fresh_dsn, staging):
    conn = connect(dsn=fresh_dsn)
    make_kind(conn, "report")
    job_id = enqueue(conn, "report")
    assert run("service=staging", "cancel", str(job_id), "--yes")[0] == 0
    assert status(conn, job_id) == "failed"


def test_pgservice_wins_over_the_other_variables(staging, monkeypatch):
    monkeypatch.setenv("PGSERVICE", "staging")
    variables = {"PGSERVICE": "staging", "PGHOST": "/nowhere", "PGDATABASE": "live"}
    with closing(open_connection(Target(resolve_dsn(None, variables)), "test")) as conn:
        assert conn.info.dbname == staging()["dbname"]


def test_dsn_wins_over_its_service(staging):
    with closing(open_connection(Target("service=staging dbname=postgres"), "test")) as conn:
        assert conn.info.dbname == "postgres"


def test_index_builds_reach_the_service(staging):
    with ddl_session(DdlSettings("service=staging")) as session:
        assert session.lock()


@pytest.mark.slow
def test_second_host_of_a_service_follows_a_frozen_one(staging):
    where = staging()
    with socket.create_server(("127.0.0.1", 0)) as frozen:
        ports = f"{frozen.getsockname()[1]},{where['port']}"
        staging(host=f"127.0.0.1,{where['host']}", port=ports, connect_timeout=2)
        with closing(open_connection(Target("service=staging"), "test")) as conn:
            assert conn.info.dbname == where["dbname"]
