"""A subscriber, a restored dump and a crashed server each carry on with every job, although floors were in force."""

import subprocess
from contextlib import contextmanager

import pytest

from devkit import devserver
from docpages import blocks
from factories import waits
from factories.dashboard import bind
from factories.floors import floors, hidden_jobs, old_snapshot, survey
from factories.jobs import (
    call,
    claim,
    claim_one,
    enqueue,
    finish,
    ids,
    make_kind,
    make_tenant,
    refused,
    rows,
    value,
    violations,
)
from factories.limits import parked
from jobrunner import schema
from runnerkit import eventually
from servers.cluster import OPTIONS, ROOT, crash, running_server, unrelated_server

pytestmark = pytest.mark.slow

KIND, PAST = "moved", "2020-01-01Z"
JOBS = "select j::text from mdm.aa_job j order by id"
SETTINGS = {"wal_level": "logical", "synchronous_commit": "on", "wal_retrieve_retry_interval": "50ms"}


class Queue:
    """Jobs in every state, under floors and with notes."""

    def __init__(self, conn, backup):
        self.tenant = tenant = make_tenant(conn)
        bind(conn, "pg_monitor", tenant)
        make_kind(conn, KIND, max_rate_per_tenant="1000/s")
        with old_snapshot(backup):
            enqueue(conn, KIND, tenant_id=tenant, lock_key="k")
            self.parked = enqueue(conn, KIND, tenant_id=tenant, lock_key="k")
            self.running = claim_one(conn, KIND, limit=2)
            self.waiting = enqueue(conn, KIND)
            waits.wait(conn, claim_one(conn, KIND), {"signal": "go"})
            self.delayed = enqueue(conn, KIND, available_at="2100-01-01Z")
            enqueue(conn, KIND, available_at="2019-01-01Z")
            finish(conn, claim_one(conn, KIND))
            survey(conn, every_line=True)
            survey(conn)
            self.ready = enqueue(conn, KIND, tenant_id=tenant, available_at=PAST)
        assert parked(conn) == [self.parked]
        assert f"kind {KIND}" in floors(conn)
        self.jobs = rows(conn, JOBS)

    def assert_carries_on(self, conn):
        assert rows(conn, JOBS) == self.jobs
        backdated = enqueue(conn, KIND, available_at="2021-01-01Z")
        assert backdated > self.ready
        assert ids(claim(conn, KIND, limit=9)) == [self.ready, backdated]
        survey(conn)
        finish(conn, self.running)
        waits.send(conn, "go")
        waits.resolve(conn)
        conn.execute("select mdm.run_job_now(%s)", (self.delayed,))
        assert hidden_jobs(conn) == []
        assert sorted(ids(claim(conn, KIND, limit=9))) == [self.parked, self.waiting, self.delayed]
        assert violations(conn) == {}
        assert rows(conn, "select * from mdm.job_incidents() where name <> 'long_wait'") == []


def client(server, program, *arguments, given=None):
    done = subprocess.run([server.bin / program, *arguments], input=given, capture_output=True)
    assert done.returncode == 0, done.stderr
    return done.stdout


@contextmanager
def with_schema_of(old):
    with unrelated_server(**SETTINGS) as new:
        client(new, "psql", new.dsn(), given=client(old, "pg_dumpall", "--roles-only", "-d", old.dsn()))
        dump = client(old, "pg_dump", "--schema-only", old.dsn())
        client(new, "psql", "-qv", "ON_ERROR_STOP=1", new.dsn(), given=dump)
        yield new.dsn()


def contents(conn):
    tables = "select oid::regclass::text from pg_class where relnamespace = 'mdm'::regnamespace and relkind = 'r'"
    names = [name for (name,) in conn.execute(f"{tables} and relpersistence = 'p'")]
    return {name: sorted(conn.execute(f"select t::text from {name} t")) for name in names}


def test_subscriber_takes_over_after_the_steps_of_the_manual(connect):
    publish, subscribe, caught_up, unsubscribe, advance, take_over = (
        block.text for block in blocks(ROOT / "docs/operate/high-availability.md") if block.language == "postgresql"
    )
    with running_server(migrated=True, **SETTINGS) as server:
        old = connect(dsn=server.dsn())
        old.execute(publish)
        for kinds in ([KIND], []):
            call(old, "announce_runner", runner_id="old", kinds=kinds)
        with old_snapshot(connect(dsn=server.dsn())):  # the initial copy has floors and notes too
            enqueue(old, make_kind(old, "early"))
            survey(old, every_line=True)
            enqueue(old, "early", available_at=PAST)
            for claimed in claim(old, "early", limit=2):
                finish(old, claimed)
        with with_schema_of(server) as dsn:
            new = connect(dsn=dsn)
            option = " with (run_as_owner = true)" if new.info.server_version >= 160000 else ""
            new.execute(subscribe.replace("OLD_DSN", server.dsn()).replace(";", option))
            eventually(lambda: value(new, "select bool_and(srsubstate = 'r') from pg_subscription_rel"))
            queue = Queue(old, connect(dsn=server.dsn()))
            eventually(lambda: value(old, caught_up))
            assert contents(new) == contents(old)
            new.execute(unsubscribe)
            new.execute(advance)
            with refused("MJ008", match="was loaded from another server"):
                claim(new, KIND)
            new.execute(take_over)
            schema.migrate(dsn)
            queue.assert_carries_on(connect(dsn=dsn))


def test_restores_and_a_crash_lose_and_hide_nothing(connect):
    with running_server(migrated=True, **SETTINGS) as server:
        queue = Queue(connect(dsn=server.dsn()), connect(dsn=server.dsn()))
        dump = client(server, "pg_dump", "-Fc", server.dsn())
        for name, passes in {"whole": [""], "in_parts": ["--schema-only", "--data-only --disable-triggers"]}.items():
            client(server, "psql", "-c", f"create database {name}", server.dsn())
            for options in passes:
                client(server, "pg_restore", *options.split(), "-d", server.dsn(name), given=dump)
            schema.migrate(server.dsn(name))
            queue.assert_carries_on(connect(dsn=server.dsn(name)))
        crash(server)
        devserver.start(server.base, options=OPTIONS | SETTINGS, port=server.port)
        queue.assert_carries_on(connect(dsn=server.dsn()))
