"""The schema's comment names the main functions, unless the platform has its own."""

import re

from psycopg.conninfo import make_conninfo

from factories.jobs import value
from jobrunner import schema
from servers.cluster import ROOT

COMMENT = "select obj_description('mdm'::regnamespace, 'pg_namespace')"
SCRIPT = (ROOT / "sql" / "setup" / "schema_comment.sql").read_text()


def test_comment_names_ten_functions_and_leaves_with_them(fresh_dsn, connect):
    conn = connect(dsn=fresh_dsn)
    names = re.findall(r"\w+_\w+", value(conn, COMMENT))
    assert value(conn, "select count(to_regproc('mdm.' || n)) from unnest(%s::text[]) n", names) == 10
    conn.execute("create table mdm.theirs ()")
    schema.uninstall(fresh_dsn)
    assert value(conn, COMMENT) is None


def test_platform_keeps_its_comment(fresh_dsn, connect):
    conn = connect(dsn=fresh_dsn)
    conn.execute("create table mdm.theirs (); comment on schema mdm is 'Master data'")
    conn.execute(SCRIPT)
    schema.uninstall(fresh_dsn)
    assert value(conn, COMMENT) == "Master data"


def test_installer_need_not_own_the_schema(fresh_dsn, connect):
    conn = connect(dsn=fresh_dsn)
    conn.execute("comment on schema mdm is null")
    connect(dsn=make_conninfo(fresh_dsn, user="test_mdm_owner")).execute(SCRIPT)
    assert value(conn, COMMENT) is None
