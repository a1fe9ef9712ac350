"""jobrunner.db.dsn: which database, and the one line when it cannot be reached."""

from collections.abc import Mapping

import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from devkit import devserver
from jobrunner.db.dsn import connect_error, resolve_dsn
from jobrunner.errors import ConnectError, UsageError
from servers.cluster import running_server


def test_resolve_dsn_prefers_the_option_then_jobrunner_dsn_then_pg_variables() -> None:
    environ = {"JOBRUNNER_DSN": "dbname=b", "PGDATABASE": "c", "PGHOST": "/run/x"}
    assert resolve_dsn("dbname=a", environ) == "dbname=a"
    assert resolve_dsn(None, environ) == "dbname=b"
    del environ["JOBRUNNER_DSN"]
    assert conninfo_to_dict(resolve_dsn(None, environ)) == {"dbname": "c", "host": "/run/x"}


def test_resolve_dsn_takes_urls_of_sqlalchemy() -> None:
    for scheme in ("postgresql+psycopg", "postgres+asyncpg", "postgresql"):
        found = conninfo_to_dict(resolve_dsn(None, {"JOBRUNNER_DSN": f"{scheme}://me:a+b@db/shop"}))
        assert found == {"user": "me", "password": "a+b", "host": "db", "dbname": "shop"}


@pytest.mark.parametrize("environ", [{}, {"JOBRUNNER_DSN": "", "PGPASSWORD": "s"}])
def test_resolve_dsn_without_any_names_what_to_set(environ: Mapping[str, str]) -> None:
    with pytest.raises(UsageError, match="use --dsn, or set JOBRUNNER_DSN") as caught:
        resolve_dsn(None, environ)
    assert caught.value.exit_code == 2


@pytest.mark.parametrize("dsn", ["", "  ", "no such thing secret", "colour=secret"])
def test_resolve_dsn_refuses_what_is_no_connection_string_and_keeps_its_secret(dsn: str) -> None:
    with pytest.raises(UsageError, match="--dsn is") as caught:
        resolve_dsn(dsn, {"JOBRUNNER_DSN": "dbname=b"})
    assert "secret" not in str(caught.value)


@pytest.mark.parametrize(
    "dsn", ["postgresql://u:SEC@RET@127.0.0.1/db", "postgres://u:SEC/RET@127.0.0.1:5432/db", "postgresql://u:S@E@RET@h"]
)
def test_resolve_dsn_refuses_a_password_that_libpq_would_take_for_the_host(dsn: str) -> None:
    with pytest.raises(UsageError, match="write %40 for @ and %2F for /") as caught:
        resolve_dsn(dsn, {})
    assert "RET" not in str(caught.value)


@pytest.mark.parametrize(
    "dsn",
    [
        "postgresql://u:S%40ECRET%2F@h:1/db?application_name=a@b",
        "postgresql:///db?host=/run&user=a@b",
        "host=h password=S@/@",
    ],
)
def test_resolve_dsn_takes_an_at_sign_where_it_may_stand(dsn: str) -> None:
    assert resolve_dsn(dsn, {}) == dsn


def _refusal(conninfo: str) -> ConnectError:
    with pytest.raises(psycopg.OperationalError) as caught:
        psycopg.connect(conninfo)
    error = connect_error(caught.value)
    assert "\n" not in str(error)
    assert error.exit_code == 4
    return error


def test_connect_error_of_a_port_without_a_server_asks_whether_it_runs() -> None:
    assert "Connection refused: is the server running" in str(_refusal("host=127.0.0.1 port=1 dbname=x"))


def test_connect_error_of_an_unknown_host_names_the_host() -> None:
    assert "correct the host" in str(_refusal("host=nowhere.invalid dbname=x"))


def test_connect_error_of_an_unknown_service_names_the_file() -> None:
    assert "add it to ~/.pg_service.conf" in str(_refusal("service=nowhere"))


def test_connect_error_of_a_wrong_password_or_role_names_the_remedy() -> None:
    with running_server() as server:
        dsn = server.dsn("mdm")
        with psycopg.connect(dsn, autocommit=True) as conn:
            conn.execute("create role walter login password 'right'")
            (server.data / "pg_hba.conf").write_text("local all postgres trust\nlocal all all scram-sha-256\n")
        devserver.stop(server)
        devserver.start(server.base)
        wrong = _refusal(make_conninfo(dsn, user="walter", password="wrong"))
        none = _refusal(make_conninfo(dsn, user="walter", passfile="/nonexistent"))
        missing = _refusal(make_conninfo(dsn, dbname="nowhere"))
    assert "check the password" in str(wrong)
    assert "give a password" in str(none)
    assert 'database "nowhere" does not exist: create it first' in str(missing)
