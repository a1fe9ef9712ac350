"""The views call functions that mask names and keys. Whoever could read them before those existed still can."""

import pytest
from psycopg.conninfo import make_conninfo

from factories.jobs import cool_down_key, make_kind, value
from factories.waits import start_parent, wait
from releases.versions import CHECKOUT

LAST_WITHOUT_MASKED_NAMES = "9c1f4418"
GRANTS = {
    "of_views": ["select on mdm.v_job_wait, mdm.v_job_cool_down"],
    "of_columns": ["select (name) on mdm.v_job_wait", "select (lock_key) on mdm.v_job_cool_down"],
    "of_all_data": ["pg_read_all_data"],
}


@pytest.mark.parametrize("release", [LAST_WITHOUT_MASKED_NAMES], indirect=True)
def test_readers_without_our_roles_need_no_new_grants(release, server_of, connect):
    dsn = server_of(release).dsn()
    conn = connect(dsn=dsn)
    for login, grants in GRANTS.items():
        conn.execute(f"create role {login} login")
        conn.execute(f"grant usage on schema mdm to {login}")
        for grant in grants:
            conn.execute(f"grant {grant} to {login}")
    make_kind(conn, "parent", redact=["email"])
    secret = {"payload": {"email": "ada@example.org"}}
    wait(conn, start_parent(conn, **secret), {"signal": "confirmed"}, name="ask ada@example.org")
    cooling = start_parent(conn, **secret, lock_key="user ada@example.org")
    cool_down_key(conn, cooling, delay="1 hour")
    CHECKOUT.run(dsn, "migrate")

    for login in GRANTS:
        reader = connect(dsn=make_conninfo(dsn, user=login))
        assert value(reader, "select name from mdm.v_job_wait") == "ask [redacted] #1"
        assert value(reader, "select lock_key from mdm.v_job_cool_down") == f"user [redacted] #{cooling['id']}"
