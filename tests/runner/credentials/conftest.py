"""The tests of a file share a server that asks for passwords. Each has a login of its own."""

import pytest

from factories.jobs import make_kind
from rotation import HOLD_CLAIMS, Login, password_server


@pytest.fixture(scope="module")
def guarded_server():
    with password_server() as (conn, server):
        for kind in ("connects", "waits"):
            make_kind(conn, kind, max_attempts=1, stale_ttl="15 seconds")
        conn.execute("create table public.effect (job_id bigint); grant all on public.effect to mdm_worker")
        conn.execute(HOLD_CLAIMS)
        yield conn, server


@pytest.fixture
def admin(guarded_server):
    conn, _ = guarded_server
    conn.execute(
        "select mdm.stop_jobs(jsonb_build_object('job_kind', k), p_dry_run => false) from unnest(%s::text[]) k",
        (["connects", "waits"],),
    )
    return conn


@pytest.fixture
def login(admin, guarded_server, tmp_path):
    return Login(admin, guarded_server[1], tmp_path)
