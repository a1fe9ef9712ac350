"""What is asked of a function that returns the DSN, and which database a command chooses. No server is needed."""

import os
import sys
import threading
import traceback
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict
from sqlalchemy import make_url

from jobrunner.cli.subcommands import SUBCOMMANDS, load_subcommand
from jobrunner.db import dsn_function
from jobrunner.db.connect_failures import DsnError, is_login_refused, is_password_refused
from jobrunner.db.dsn import FunctionName, connect_error, resolve_dsn, with_login_of
from jobrunner.db.dsn_function import DsnFunction, current_dsn
from jobrunner.db.reconnect import is_transient
from jobrunner.deploy.api import dsn_of
from jobrunner.errors import UsageError
from runnerkit import eventually, run


@pytest.fixture
def vault(tmp_path, monkeypatch):
    (tmp_path / "vault.py").write_text(
        "one = lambda: 'dbname=one'\ntwo = lambda: 'dbname=two'\ntext = 'password=s3cret'\n"
        "async def later(): pass\ndef needs(region): pass\n"
    )
    (tmp_path / "vault_broken.py").write_text("raise ValueError('password=s3cret')\n")
    monkeypatch.syspath_prepend(tmp_path)
    yield
    sys.modules.pop("vault", None)


def test_option_beats_both_variables_and_the_function_beats_the_text(vault, monkeypatch):
    environ = {"JOBRUNNER_DSN_FROM": "vault:one", "JOBRUNNER_DSN": "dbname=text"}
    assert current_dsn(resolve_dsn(None, environ)) == "dbname=one"
    assert current_dsn(resolve_dsn(FunctionName("vault:two"), environ)) == "dbname=two"
    assert resolve_dsn("dbname=flag", environ) == "dbname=flag"
    assert resolve_dsn(None, environ | {"JOBRUNNER_DSN_FROM": ""}) == "dbname=text"
    monkeypatch.setattr(os, "environ", environ)
    assert current_dsn(dsn_of(None)) == "dbname=one"
    assert dsn_of("dbname=argument") == "dbname=argument"


@pytest.mark.parametrize(
    ("name", "said"),
    [
        ("vault", "must be MODULE:FUNCTION"),
        ("postgresql://me:s3cret@db/shop", "must be MODULE:FUNCTION"),
        ("vault_absent:one", "is it installed, or on PYTHONPATH"),
        ("vault:three", "vault has no three"),
        ("vault:text", "must be a function"),
        ("vault:later", "is not async"),
        ("vault:needs", "takes no arguments"),
        ("vault_broken:one", r"raised ValueError at .*vault_broken.py:1"),
    ],
)
def test_bad_name_is_refused_without_showing_a_password(vault, name, said):
    with pytest.raises(UsageError, match=said) as raised:
        resolve_dsn(FunctionName(name), {})
    assert "s3cret" not in "".join(traceback.format_exception(raised.value))


def test_every_command_with_dsn_has_dsn_from():
    commands = [load_subcommand(name) for name in SUBCOMMANDS if name != "docs"]  # it uses no database
    commands = [each for command in commands for each in getattr(command, "commands", {"": command}).values()]
    assert len(commands) > 30
    for command in commands:
        assert {"dsn", "dsn_from"} <= {each.name for each in command.params}, command.name


@pytest.mark.parametrize("command", [[], ["status"], ["doctor"]])
@pytest.mark.parametrize("other", ["--dsn=dbname=x", "--database=north=dbname=x"])
def test_dsn_from_excludes_the_other_flags(command, other):
    code, _, log = run("", *command, "--dsn-from", "vault:one", other)
    assert code == 2
    assert "cannot be combined" in log
    assert "--dsn-from" in log


def test_function_may_return_a_sqlalchemy_url():
    function = dsn_of(lambda: make_url("postgresql+asyncpg://me:a%40b@db/shop?ssl=require"))
    expected = {"user": "me", "password": "a@b", "host": "db", "dbname": "shop", "sslmode": "require"}
    assert conninfo_to_dict(function()) == expected


def raises():
    raise RuntimeError("password authentication failed for " + "s3" + "cret")


@pytest.mark.parametrize(
    ("function", "said"),
    [
        (raises, r"raises raised RuntimeError at .*test_functions.py:\d+"),
        (sys.exit, "raised SystemExit"),
        (lambda: None, "returned NoneType"),
        (lambda: "", "is empty"),
        (lambda: "s3cret", "is not a connection string"),
        (lambda: "postgresql://me:s3cret/x@db/shop", "more than one @"),
    ],
)
def test_failure_of_the_function_is_an_outage_that_shows_no_password(function, said):
    with pytest.raises(DsnError, match=said) as raised:
        dsn_of(function)()
    assert is_transient(raised.value)
    assert not is_login_refused(raised.value)
    assert "s3cret" not in "".join(traceback.format_exception(raised.value))
    assert str(connect_error(raised.value)) == f"cannot connect: {raised.value}"


def test_threads_share_a_call_and_later_ones_ask_again():
    calls, go = [], threading.Event()

    def slow():
        calls.append(None)
        go.wait(60)
        return f"dbname=call{len(calls)}"

    function = DsnFunction(slow, "slow")
    with ThreadPoolExecutor(1) as threads:
        first = threads.submit(function)
        eventually(lambda: calls)
        second = function._join_or_start()
        go.set()
        assert first.result() == second.dsn == "dbname=call1"
    assert function() == "dbname=call2"


def test_call_that_hangs_is_abandoned(monkeypatch):
    calls, over = [], threading.Event()

    def hangs_once():
        calls.append(None)
        if len(calls) == 1:
            over.wait(60)
        return "dbname=shop"

    function = DsnFunction(hangs_once, "hangs_once")
    monkeypatch.setattr(dsn_function, "TIMEOUT_SECONDS", 0.05)
    with pytest.raises(DsnError, match="hangs_once has not returned"):
        function()
    eventually(lambda: calls)
    call = function._join_or_start()
    assert call.ended.wait(30)
    assert call.dsn == "dbname=shop"
    over.set()


@pytest.mark.parametrize(
    ("listen", "is_djangos", "expected"),
    [
        ("host=direct", False, "host=direct user=app password=token"),
        ("host=direct user=other", False, "host=direct user=other password=token"),
        ("host=direct password=own", False, "host=direct password=own"),
        ("host=direct passfile=/own", False, "host=direct passfile=/own"),
        ("host=direct user=app", True, "host=direct user=app password=token"),
        ("host=direct user=other", True, "host=direct user=other"),
    ],
)
def test_listen_dsn_borrows_the_functions_login(listen, is_djangos, expected):
    function = DsnFunction(lambda: "host=pool user=app password=token", "f", is_djangos=is_djangos)
    assert conninfo_to_dict(current_dsn(with_login_of(function, listen))) == conninfo_to_dict(expected)
    assert with_login_of("host=pool password=fixed", listen) == listen


@pytest.mark.parametrize(
    ("theirs", "own", "lent"),
    [
        ("sslmode=verify-full sslrootcert=/ca", "", "sslmode=verify-full sslrootcert=/ca"),
        ("sslmode=verify-full sslrootcert=/ca", "sslrootcert=/own", "sslmode=verify-full"),
        ("sslmode=verify-full sslrootcert=/ca", "sslmode=verify-ca", "sslrootcert=/ca"),
        ("sslmode=verify-full sslrootcert=/ca", "sslmode=require", ""),
        ("sslrootcert=system", "sslmode=verify-ca", ""),
        ("sslmode=require", "sslrootcert=system", ""),
        ("sslmode=disable", "", ""),
    ],
)
def test_listen_dsn_borrows_the_tls_settings_that_it_lacks(theirs, own, lent):
    function = DsnFunction(lambda: f"host=pool password=token {theirs}", "f")
    found = current_dsn(with_login_of(function, f"host=direct {own}"))
    assert conninfo_to_dict(found) == conninfo_to_dict(f"host=direct password=token {own} {lent}")


@pytest.mark.parametrize(
    ("inherited", "theirs", "lent"),
    [("verify-full", "verify-ca", None), ("verify-ca", "require", None), ("verify-ca", "verify-full", "verify-full")],
)
def test_listen_dsn_borrows_no_weaker_mode_than_the_environment_has(monkeypatch, inherited, theirs, lent):
    monkeypatch.setenv("PGSSLMODE", inherited)
    function = DsnFunction(lambda: f"host=pool password=token sslmode={theirs}", "f")
    assert conninfo_to_dict(current_dsn(with_login_of(function, "host=direct"))).get("sslmode") == lent


@pytest.mark.parametrize(
    ("reason", "is_password", "remedy"),
    [
        ('password authentication failed for user "app"', True, "check the password"),
        ('PAM authentication failed for user "app"', True, "token, which may have expired"),
        ("The access token has expired. Please acquire a new token and retry.", True, "token, which may have expired"),
        ("The IAM authentication failed for the role app.", True, "token, which may have expired"),
        ("The password that was provided for the role app is wrong.", True, "check the password"),
        ("SASL authentication failed", True, "check the user, and the password"),
        ('Peer authentication failed for user "app"', False, "check the user and its credentials"),
        ('certificate authentication failed for user "app"', False, "check the user and its credentials"),
        ('no pg_hba.conf entry for host "::1", user "app", database "shop"', False, "let this user in"),
    ],
)
def test_refusals_of_hosted_databases_are_recognized(reason, is_password, remedy):
    error = psycopg.OperationalError(f'connection failed: connection to server at "db" failed: FATAL:  {reason}')
    assert is_login_refused(error)
    assert is_password_refused(error) == is_password
    assert remedy in str(connect_error(error))
