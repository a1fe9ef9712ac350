"""The recipes for changing passwords log in to a real server. No cloud service is called."""

import socket
import sys
from contextlib import closing
from itertools import count
from types import SimpleNamespace
from urllib.parse import parse_qs, urlencode

import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from docpages import blocks
from jobrunner.db.connect import Target, connect
from jobrunner.deploy.api import dsn_of
from rotation import Login, password_server
from servers.cluster import ROOT

PAGE = ROOT / "docs" / "operate" / "credentials.md"


@pytest.fixture(scope="module")
def guarded_server():
    with password_server() as found:
        yield found


@pytest.fixture
def login(guarded_server, tmp_path, monkeypatch):
    def refuse(*arguments, **options):
        pytest.fail("a recipe has tried to use the network")

    for owner, name in ((socket, "getaddrinfo"), (socket.socket, "connect"), (socket.socket, "connect_ex")):
        monkeypatch.setattr(owner, name, refuse)  # libpq does not use Python's sockets
    return Login(*guarded_server, tmp_path)


def recipe(name, edit=lambda text: text):
    [text] = [block.text for block in blocks(PAGE) if block.text.startswith(f"# {name}.py")]
    module = {}
    exec(edit(text), module)
    return module["current_dsn"]


def log_in_with_token(login, current_dsn):
    """Let the test's server accept only the recipe's next token, connect there instead of the cloud, and return it."""

    def redirected():
        parameters = conninfo_to_dict(current_dsn())
        assert parameters["sslmode"] == "verify-full"
        login.rotate(parameters["password"])
        return make_conninfo(login.without_password, password=parameters["password"])

    with closing(connect(Target(dsn_of(redirected)), "test")) as connection:
        return connection.info.password


def test_secret_is_read_for_each_connection(login):
    current_dsn = recipe("secret_dsn", lambda text: text.replace("/etc/shop-jobs", str(login.folder)))
    where = conninfo_to_dict(login.dsn)
    where["dbname"] = where.pop("dbname")  # last, because libpq tolerates a newline after a number
    (login.folder / "dsn").write_text(f"postgresql://?{urlencode(where)}\n")
    psycopg.connect(current_dsn()).close()  # as a handler does
    target = Target(dsn_of(current_dsn))
    for change in (login.rotate, login.replace_role):
        change()
        with closing(connect(target, "test")) as connection:
            assert (connection.info.user, connection.info.password) == (login.user, login.password)


def test_rds_token_is_signed_for_the_login(login, monkeypatch):
    """boto3 signs a token by itself, given keys."""
    for name in ("AWS_PROFILE", "AWS_DEFAULT_PROFILE", "AWS_SESSION_TOKEN", "AWS_DEFAULTS_MODE"):
        monkeypatch.delenv(name, raising=False)
    for name in ("AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE"):
        monkeypatch.setenv(name, str(login.folder / "absent"))
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "test")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "test")
    monkeypatch.setattr("boto3.DEFAULT_SESSION", None)
    address, _, query = log_in_with_token(login, recipe("rds_dsn")).partition("?")
    assert address.rstrip("/") == "shop.abc123.eu-west-1.rds.amazonaws.com:5432"
    assert parse_qs(query)["DBUser"] == ["runner"]
    assert "X-Amz-Signature" in parse_qs(query)


def test_entra_token_is_fetched_for_each_connection(login, monkeypatch):
    numbers = count(1)

    class Credential:
        def get_token(self, scope):
            return SimpleNamespace(token=f"{scope} {next(numbers)}")

    monkeypatch.setitem(sys.modules, "azure.identity", SimpleNamespace(DefaultAzureCredential=Credential))
    current_dsn = recipe("entra_dsn")
    for number in (1, 2):
        assert log_in_with_token(login, current_dsn) == f"https://ossrdbms-aad.database.windows.net/.default {number}"
