"""A process stays with the primary that it has been using, for as long as that accepts writes."""

from contextlib import closing

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from devkit import devserver
from jobrunner.admin.primaries import ask_primary, hosts_of
from jobrunner.db.connect import Target, connect
from jobrunner.kinds.index.ddl import DdlSettings, ddl_session
from servers.cluster import running_server

pytestmark = pytest.mark.slow


def administer(server, statement):
    with psycopg.connect(server.dsn("postgres"), autocommit=True) as conn:
        conn.execute(statement)


def test_new_connections_stay_with_the_primary():
    with running_server() as first, running_server() as second:
        for server in (first, second):
            administer(server, "create role app login")
        names = [str(first.socket_dir), str(second.socket_dir)]
        ports = ",".join(psycopg.conninfo.conninfo_to_dict(each.dsn()).get("port", "5432") for each in (first, second))
        plain = make_conninfo(host=",".join(names), port=ports, user="app", dbname="postgres")
        dsn = make_conninfo(plain, target_session_attrs="read-write")

        def reached(dsn):
            with closing(connect(Target(dsn), "test")) as conn:
                return names.index(conn.info.host)

        assert reached(dsn) == 0
        administer(first, "alter role app set default_transaction_read_only = on")
        assert reached(dsn) == 1
        administer(first, "alter role app reset all")
        assert reached(dsn) == 1
        with ddl_session(DdlSettings(dsn)), psycopg.connect(second.dsn("postgres")) as conn:
            assert conn.execute("select 1 from pg_stat_activity where application_name = 'jobrunner ddl'").fetchone()
        assert reached(plain) == 0
        assert all(ask_primary(*each) for each in hosts_of(make_conninfo(dsn, user="postgres")).items())
        assert {reached(make_conninfo(dsn, load_balance_hosts="random")) for _ in range(40)} == {0, 1}

        administer(second, "alter role app connection limit 0")
        with pytest.raises(psycopg.OperationalError, match="too many connections"):
            reached(dsn)
        administer(second, "alter role app connection limit -1")
        assert reached(dsn) == 1

        devserver.stop(second)
        assert reached(dsn) == 0
