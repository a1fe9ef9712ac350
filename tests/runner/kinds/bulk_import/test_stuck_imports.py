"""The commands say why an import stands still, and that it goes on when they lose the database."""

import json
import re
import shlex

import pytest
from psycopg.conninfo import make_conninfo

import incli
from factories.cities import register_cities, stage
from factories.jobs import fail, release, value
from factories.uploads import claimed_import
from handlers.context import run
from jobrunner.cli.commands import import_file
from jobrunner.kinds.bulk_import.handler import bulk_import

CITIES = "code,name\na,A\nb,\n"
ERROR = "permission denied for table aa_outbox_event"


@pytest.fixture(autouse=True)
def tenant(conn):
    return register_cities(conn)


@pytest.fixture
def login(conn, dsn):
    def with_roles(*roles):
        name = "_".join(["test_stuck", *roles])
        if value(conn, "select to_regrole(%s)", name) is None:
            conn.execute(f"create role {name} login in role {', '.join(roles)}")
        return make_conninfo(dsn, user=name)

    return with_roles


@pytest.fixture
def wait(tmp_path, monkeypatch):
    """Run an import that waits, and take one of the steps in each of its pauses."""

    def run_import(dsn, steps, *flags):
        remaining = iter(steps)
        monkeypatch.setattr(import_file, "sleep", lambda _: next(remaining)())
        (tmp_path / "in.csv").write_text(CITIES)
        arguments = ["import", str(tmp_path / "in.csv"), "--tenant", "Acme", "--type", "city", "--key", "code"]
        return incli.run(dsn, *arguments, "--merge", "--wait", *flags)

    return run_import


def claim_now(conn):
    conn.execute("update mdm.aa_job set available_at = now() where status = 'pending'")
    return claimed_import(conn)


def test_wait_prints_each_failed_attempt_once(conn, login, wait):
    steps = [
        lambda: fail(conn, claim_now(conn), ERROR),
        lambda: None,
        lambda: fail(conn, claim_now(conn), "disk full\nCONTEXT: SQL statement"),
        lambda: release(conn, claim_now(conn), reason="a deployment"),
        lambda: run(bulk_import, conn, claim_now(conn)),
    ]
    code, out, err = wait(login("mdm_producer", "mdm_platform"), steps, "--json")
    assert (code, json.loads(out)["imported"]) == (1, 1)
    assert re.findall(r"waits for a retry, after attempt (\d) of 5: (.*)", err) == [("1", ERROR), ("2", "disk full")]


@pytest.mark.parametrize("roles", [("mdm_monitor",), ("mdm_producer", "mdm_platform")])
def test_show_prints_the_error_only_while_the_job_waits_for_its_retry(conn, login, roles):
    show = (login(*roles), "imports", "show", str(stage(conn, CITIES.encode())), "--json")
    _, before, err = incli.run(*show)
    assert "retry" not in err
    fail(conn, claim_now(conn), ERROR)
    code, out, err = incli.run(*show)
    assert (code, out) == (0, before)
    assert ERROR in err
    claim_now(conn)
    assert ERROR not in incli.run(*show)[2]


def test_login_that_may_not_read_the_job_is_told_what_to_ask_for(conn, login):
    show = ("imports", "show", str(stage(conn, CITIES.encode())))
    fail(conn, claim_now(conn), ERROR)
    code, _, err = incli.run(login("mdm_platform"), *show)
    assert code == 0
    assert "grant mdm_producer or mdm_monitor" in err
    assert ERROR in incli.run(login("mdm_platform", "mdm_monitor"), *show)[2]


def test_wait_that_loses_the_database_says_how_to_get_the_result(conn, login, wait, tmp_path):
    def cut_off():
        conn.execute(
            "select pg_terminate_backend(pid, 5000) from pg_stat_activity"
            " where datname = current_database() and usename = 'test_stuck_mdm_producer_mdm_platform'"
        )

    uploader = login("mdm_producer", "mdm_platform")
    code, _, err = wait(uploader, [cut_off], "--rejects", str(tmp_path / "my rejects.csv"))
    assert code == 4
    assert "the import goes on" in err
    run(bulk_import, conn, claim_now(conn))
    show, export = (shlex.split(command) for command in re.findall(r" `jobrunner (imports .*?)` ", err))
    assert "1 imported, 1 rejected" in incli.run(uploader, *show)[1]
    assert incli.run(uploader, *export)[0] == 0
    assert "name is required" in (tmp_path / "my rejects.csv").read_text("utf-8-sig")
