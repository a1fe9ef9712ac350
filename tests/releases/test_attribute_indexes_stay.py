"""An upgrade keeps the indexes that have only the value, and the guide's steps renew them."""

import json

import pytest
from psycopg.conninfo import make_conninfo

from docpages import blocks
from factories.entities import make_type, set_searchable
from factories.jobs import call, claim_one, enqueue, finish, value
from installed import hand_to_plain_owner, try_install
from jobrunner import schema
from releases.versions import printed_by
from runnerkit import eventually, run
from servers.cluster import ROOT, running_server
from sessions import background, result

pytestmark = pytest.mark.release

LAST_WITH_OLD_FORM = "c01d71da"
GUIDE = ROOT / "docs/reference/built-in-jobs.md"
LOGINS = "create role runner login in role mdm_worker; create role indexer login in role mdm_indexer"
INDEXES = """select c.oid, c.relnatts from pg_class c join pg_index i on i.indexrelid = c.oid
    where c.relname ~ '^ix_entity_(attribute_|old)' and i.indisvalid order by c.oid"""


@pytest.fixture
def server():
    with running_server() as running:
        yield running


@pytest.fixture
def installer(server):
    """The DSN of an installer that is no superuser."""
    return hand_to_plain_owner(server.dsn(), "installer", "createrole")


@pytest.fixture
def old(server, installer, connect):
    """A superuser's connection to the old schema, to which that superuser has added the event triggers."""
    conn = connect(dsn=server.dsn())
    for each in connect(dsn=installer), conn:
        each.execute(printed_by(LAST_WITH_OLD_FORM).encode())
    conn.execute(LOGINS)
    return conn


def widths(conn):
    """Return the number of columns of each valid index, oldest first."""
    return [columns for _, columns in conn.execute(INDEXES)]


def statements(conn, job):
    return [row["statement"] for row in call(conn, "sync_index", job_id=job["id"], lease_no=job["lease_no"])]


def drain(server):
    ddl_dsn = make_conninfo(server.dsn(), user="indexer")
    dsn = make_conninfo(server.dsn(), user="runner")
    code, _, log = run(dsn, "--kinds", "index_sync", "--drain", JOBRUNNER_DDL_DSN=ddl_dsn)
    assert code == 0, log


def remedies(server):
    _, out, _ = run(make_conninfo(server.dsn(), user="runner"), "doctor", "--json")
    return {each["check"]: each["remedy"] for each in json.loads(out)}


def test_build_goes_on_during_the_upgrade_and_its_index_stays(server, old, connect):
    thing = make_type(old, searchable=["name"])
    job = claim_one(old, "index_sync")
    create, comment, _ = statements(old, job)
    writer, indexer = connect(dsn=server.dsn()), connect(dsn=make_conninfo(server.dsn(), user="indexer"))
    with writer.transaction():
        writer.execute("lock mdm.ddm_entity in row exclusive mode")
        build = background(indexer.execute, create)
        eventually(lambda: value(old, "select pg_blocking_pids(%s)", indexer.info.backend_pid))
        schema.migrate(server.dsn())
        assert value(old, "select mdm.wants_index(%s, %s, %s)", job["id"], job["lease_no"], create)
    result(build)
    assert statements(old, job) == [comment]
    indexer.execute(comment)
    finish(old, job)
    before = old.execute(INDEXES).fetchall()
    enqueue(old, "index_sync", {"entity_type_id": str(thing), "attribute_key": "name"})
    drain(server)
    assert old.execute(INDEXES).fetchall() == before
    assert widths(old) == [1]

    for flag, expected in (True, []), (False, [3]):
        old.execute("update mdm.ddm_entity_type_attribute set full_text_only = %s", (flag,))
        drain(server)
        assert widths(old) == expected


def test_builds_keep_the_old_form_until_a_superuser_migrates_and_can_then_be_renewed(server, installer, old, tmp_path):
    thing = make_type(old, searchable=["name"], other=["it's größer"])
    schema.migrate(installer)
    set_searchable(old, thing, "it's größer")
    drain(server)
    assert widths(old) == [1, 1]
    assert "superuser" in remedies(server)["indexes"]
    schema.migrate(server.dsn())
    assert "indexes" not in remedies(server)

    def follow(block):
        (tmp_path / "step.sql").write_text(block.text, encoding="utf-8")
        assert try_install(server, installer, tmp_path / "step.sql") == (0, "")

    rename, drop = (block for block in blocks(GUIDE) if "ix_entity_old" in block.text)
    for before, after in ([1, 1], [1, 3]), ([1, 3], [3, 3]), ([3, 3], [3, 3]):
        follow(rename)
        follow(drop)  # too early
        assert widths(old) == before
        drain(server)
        follow(drop)
        assert widths(old) == after
