"""A platform writes events through its feed during an upgrade, and each is copied once, together with a job."""

from threading import Event

import psycopg
import pytest

from factories.jobs import make_tenant, value
from releases.versions import CHECKOUT, RELEASED
from runnerkit import eventually
from sessions import assert_running, background, result

WITH_A_FEED = RELEASED[RELEASED.index("9c1f4418") :]
PLATFORM = """
    create table own_outbox (
      id bigserial primary key, tenant_id uuid, topic text, status text, body jsonb default '{}');
    select mdm.feed_outbox('own_outbox', $$topic || ' ändert 100%', 'entity', id, body -- ours$$);
    create role app login in role mdm_producer;
    grant all on own_outbox, own_outbox_id_seq to app;
    alter table mdm.aa_principal enable row level security;
    create policy ours on mdm.aa_principal to mdm_owner using (true)"""
INSERT = "insert into own_outbox (tenant_id, topic, status) values (%s, 'Ada', %s) returning id"
LOST = """
    select count(*)
    from own_outbox o
    where (select count(*) from mdm.aa_outbox_event e
      where e.platform_event_id = o.id and e.event_type = 'Ada ändert 100%%') <> 1"""
WITHOUT_A_JOB = (
    "select count(*) from (select xmin::text from mdm.aa_outbox_event except select xmin::text from mdm.aa_job) x"
)


def write(conn, tenant):
    with conn.transaction():
        conn.execute(INSERT, (tenant, "pending"))
        conn.execute(INSERT, (tenant, "pending"))


def release_later(conn, tenant):
    conn.execute("update own_outbox set status = 'pending' where id = %s", (value(conn, INSERT, tenant, "skipped"),))


@pytest.mark.parametrize("how", ["migrate", "psql", "sql"])
@pytest.mark.parametrize("release", WITH_A_FEED, indirect=True)
def test_no_event_is_lost_during_an_upgrade(server_of, release, how, connect):
    server = server_of(release)
    conn = connect(dsn=server.dsn())
    tenant = make_tenant(conn)
    conn.execute(PLATFORM)
    is_over = Event()

    def keep_writing(step):
        with psycopg.connect(server.dsn(), user="app", autocommit=True) as app:
            while not is_over.wait(0.005):
                step(app, tenant)
            write(app, tenant)

    writers = [background(keep_writing, step) for step in (write, write, release_later)]
    try:
        eventually(lambda: assert_running(writers) or value(conn, "select count(*) > 20 from own_outbox"))
        CHECKOUT.install_schema(server, server.dsn(), how)
    finally:
        is_over.set()
    for writer in writers:
        result(writer)

    conn.execute("create index on mdm.aa_outbox_event (platform_event_id); analyze mdm.aa_outbox_event")
    assert value(conn, LOST) == 0
    assert value(conn, WITHOUT_A_JOB) == 0
    assert value(conn, "select prosrc ~ 'ändert' from pg_proc where oid = 'mdm.copy_fed_events'::regproc")
