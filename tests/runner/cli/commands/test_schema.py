"""`jobrunner migrate` as the one command of a deployment."""

import json
import sys

import pytest

from factories.jobs import value
from incli import run
from noroles import hand_to_plain_owner

HAS_KINDS = "select to_regclass('mdm.v_reindex_progress') is not null"


@pytest.fixture
def module(tmp_path, monkeypatch):
    (tmp_path / "first_jobs.py").write_text(
        "from jobrunner import Jobs\njobs = Jobs()\njobs.handler('greet')(lambda: None)\n"
    )
    monkeypatch.syspath_prepend(tmp_path)
    yield "first_jobs"
    sys.modules.pop("first_jobs", None)


@pytest.mark.slow
def test_plain_owner_installs_and_registers_with_one_command(own_server, connect, module):
    dsn = hand_to_plain_owner(own_server.dsn())
    code, out, err = run(dsn, "migrate", "--handlers", module)
    assert (code, out.split()[-2:]) == (0, ["greet", "registered"])
    assert "using --no-roles" in err
    assert value(connect(dsn=dsn), "select mdm.enqueue_job('greet')") == 1
    code, out, err = run(dsn, "migrate", "--handlers", module, "--json")
    assert (code, json.loads(out)["kinds"], err) == (0, {"greet": "unchanged"}, "")
    code, _, err = run(dsn, "migrate")
    assert code == 0
    assert err.startswith("leaving out the built-in kinds, because this installation has no roles")


@pytest.mark.slow
def test_no_advice_adds_the_built_in_kinds(empty_dsn, connect, module):
    conn = connect(dsn=empty_dsn)
    assert run(empty_dsn, "migrate", "--handlers", module)[::2] == (0, "")
    conn.execute("delete from mdm.aa_schema_object where ctid = (select min(ctid) from mdm.aa_schema_object)")
    conn.execute("create or replace function mdm.job_schema_revision() returns int return 3")
    assert "run `jobrunner migrate --engine`" in run(empty_dsn, "migrate", "--check")[2]
    assert "run `jobrunner migrate --engine`" in run(empty_dsn, "--drain")[2]
    assert "run `jobrunner migrate --engine`" in run(empty_dsn, "doctor")[1]
    assert run(empty_dsn, "migrate", "--handlers", module)[::2] == (0, "")
    assert not value(conn, HAS_KINDS)


@pytest.mark.slow
def test_handlers_keep_installed_kinds_and_never_come_from_the_environment(empty_dsn, connect, module, monkeypatch):
    monkeypatch.setenv("JOBRUNNER_HANDLERS", "absent")
    assert run(empty_dsn, "migrate")[::2] == (0, "")
    assert run(empty_dsn, "migrate", "--handlers", module)[::2] == (0, "")
    assert value(connect(dsn=empty_dsn), HAS_KINDS)


def test_wrong_handlers_change_nothing(empty_dsn, connect, module):
    assert run(empty_dsn, "migrate", "--handlers", "absent")[0] == 2
    assert run(empty_dsn, "migrate", "--handlers", module, "--check")[0] == 2
    assert value(connect(dsn=empty_dsn), "select to_regnamespace('mdm')") is None
