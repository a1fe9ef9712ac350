"""The warning that ddm_entity has more indexes than the server's lock table is sized for."""

import re
from contextlib import ExitStack

import psycopg
import pytest

from devkit import devserver
from factories.jobs import rows, value
from incli import run
from servers.cluster import OPTIONS, running_server

WARNING = "select amount, warning from mdm.job_warnings() where name = 'lock_table_too_small'"
INDEXES = "select count(*) from pg_index where indrelid = 'mdm.ddm_entity'::regclass"
SMALL = {"max_connections": "30", "max_locks_per_transaction": "16"}


def add_indexes(conn, count):
    conn.execute("create index on mdm.ddm_entity (entity_key);" * count)


@pytest.mark.quick
def test_warning_comes_with_the_indexes(conn):
    assert rows(conn, WARNING) == []
    with conn.transaction(force_rollback=True):
        add_indexes(conn, 3 * int(value(conn, "show max_locks_per_transaction")) + 8)
        assert [row["amount"] for row in rows(conn, WARNING)] == [value(conn, INDEXES)]


def open_transactions(dsn, count):
    with ExitStack() as stack:
        for _ in range(count):
            stack.enter_context(psycopg.connect(dsn)).execute("select from mdm.ddm_entity where entity_key = 'a'")


@pytest.mark.slow
def test_doctor_warns_before_queries_fail_and_its_remedy_works():
    with running_server(migrated=True, **SMALL) as server:
        with psycopg.connect(server.dsn(), autocommit=True) as conn:
            while not rows(conn, WARNING):
                add_indexes(conn, 10)
            open_transactions(server.dsn(), 25)
            add_indexes(conn, 600)
        [advised] = re.findall(r"Set max_locks_per_transaction to ([0-9]+)", run(server.dsn(), "doctor")[1])
        with pytest.raises(psycopg.errors.OutOfMemory, match="out of shared memory"):
            open_transactions(server.dsn(), 25)
        devserver.stop(server)
        options = OPTIONS | SMALL | {"max_locks_per_transaction": advised}
        devserver.start(server.base, server.bin, options, socket_dir=server.socket_dir, port=server.port)
        open_transactions(server.dsn(), 25)
        assert "max_locks_per_transaction" not in run(server.dsn(), "doctor")[1]
