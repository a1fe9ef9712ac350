"""The failover guide's steps on a primary with two synchronous standbys, and what `doctor` says afterwards."""

import json
import os
import re
import signal
from collections.abc import Iterator
from contextlib import ExitStack

import psycopg
import pytest
from psycopg import sql
from psycopg.conninfo import make_conninfo

from devkit import devserver
from devkit.devserver import Server
from docpages import blocks
from factories.jobs import enqueue, value
from incli import run
from runnerkit import eventually
from servers.cluster import OPTIONS, ROOT, crash, make_logins, running_server, unrelated_server

GUIDE = ROOT / "docs/operate/high-availability.md"
[POSITION] = [block.text for block in blocks(GUIDE) if block.language == "sql"]
[END_QUERIES] = [block.text for block in blocks(GUIDE) if "pg_terminate_backend" in block.text]
[PROMOTE] = re.findall(r"`(select pg_promote.*?)`", GUIDE.read_text(encoding="utf-8"))
RECEIVED = "select pg_last_wal_receive_lsn() - '0/0'"
REPLAYED = "select pg_last_wal_replay_lsn() - '0/0'"
REPLAY_WAITS_FOR = "select wait_event from pg_stat_activity where backend_type = 'startup'"
SETTINGS = {
    **OPTIONS,
    "synchronous_commit": "on",
    "synchronous_standby_names": "ANY 1 (db1, db2, db3)",
    "max_standby_streaming_delay": "-1",  # a query holds up the replay until somebody ends it
    "max_standby_archive_delay": "-1",
    "wal_retrieve_retry_interval": "100ms",
    "wal_writer_delay": "10ms",
    "wal_keep_size": "64MB",
    "autovacuum_naptime": "1h",
}


def ask(server: Server, query: str):
    with psycopg.connect(server.dsn(), autocommit=True) as conn:
        return value(conn, query)


def configure(server: Server, name: str, setting: str) -> None:
    with psycopg.connect(server.dsn(), autocommit=True) as conn:
        conn.execute(sql.SQL("alter system set {} = {}").format(sql.Identifier(name), setting))
        conn.execute("select pg_reload_conf()")


def follow(standby: Server, primary: Server, name: str) -> None:
    configure(standby, "primary_conninfo", make_conninfo(primary.dsn(), application_name=name))
    eventually(lambda: ask(primary, f"select count(*) from pg_stat_replication where application_name = '{name}'"))


def start(server: Server) -> None:
    devserver.start(server.base, options=SETTINGS)


@pytest.fixture
def nodes() -> Iterator[list[Server]]:
    """db1, which is the primary, db2 and db3."""
    with ExitStack() as stack:
        primary = stack.enter_context(running_server(migrated=True))
        with psycopg.connect(primary.dsn(), autocommit=True) as conn:
            make_logins(conn)
            conn.execute("create table report ()")
        devserver.stop(primary)
        (primary.data / "standby.signal").touch()
        standbys = [stack.enter_context(running_server(primary.data, **SETTINGS)) for _ in range(2)]
        (primary.data / "standby.signal").unlink()
        start(primary)
        for name, standby in zip(("db2", "db3"), standbys, strict=True):
            follow(standby, primary, name)
        yield [primary, *standbys]


def promote(standby: Server) -> None:
    ask(standby, PROMOTE)
    eventually(lambda: ask(standby, END_QUERIES) == 0 and not ask(standby, "select pg_is_in_recovery()"))


def promote_as_the_guide_says(*standbys: Server) -> Server:
    def position(standby: Server):
        if (found := ask(standby, POSITION)) is None:
            configure(standby, "recovery_min_apply_delay", "0")
            ask(standby, END_QUERIES)
        return found

    chosen = max(standbys, key=lambda standby: eventually(lambda: position(standby)))
    promote(chosen)
    for other in standbys:
        if other != chosen:
            follow(other, chosen, "db3")
    return chosen


def crash_within_a_record(primary: Server, standby: Server, connect) -> None:
    """The WAL writer flushes only full pages. The background writer's own records would flush the rest."""
    writer = ask(primary, "select pid from pg_stat_activity where backend_type = 'background writer'")
    os.kill(writer, signal.SIGSTOP)
    try:
        unfinished = connect(dsn=primary.dsn(), autocommit=False)
        end = value(unfinished, "select pg_logical_emit_message(true, 'x', repeat('x', 100000)) - '0/0'")
        eventually(
            lambda: ask(standby, RECEIVED) >= end - 8192 and ask(standby, REPLAY_WAITS_FOR) == "RecoveryWalStream"
        )
        os.kill(devserver.running_pid(primary), signal.SIGQUIT)
        eventually(lambda: not ask(standby, "select count(*) from pg_stat_wal_receiver where status = 'streaming'"))
    finally:
        os.kill(writer, signal.SIGCONT)
    eventually(lambda: devserver.running_pid(primary) is None)


@pytest.mark.parametrize("trouble", ["query", "restart", "query after a restart", "torn record"])
def test_guide_promotes_the_standby_that_has_every_acknowledged_job(nodes, connect, trouble):
    primary, ahead, behind = nodes
    conn = connect(dsn=primary.dsn())

    def start_report():
        connect(dsn=ahead.dsn(), autocommit=False).execute("select from report")

    if trouble == "query":
        start_report()
    if trouble == "query after a restart":  # keeps the WAL unreplayed until the report has begun
        configure(ahead, "recovery_min_apply_delay", "1h")
        eventually(lambda: ask(ahead, "show recovery_min_apply_delay") == "1h")
    acknowledged = [enqueue(conn)]
    conn.execute("truncate report")
    acknowledged += [enqueue(conn) for _ in range(5)]
    written = value(conn, "select pg_current_wal_flush_lsn() - '0/0'")
    eventually(lambda: ask(behind, REPLAYED) >= written)
    configure(behind, "primary_conninfo", "")
    eventually(lambda: value(conn, "select count(*) from pg_stat_replication") == 1)
    acknowledged += [enqueue(conn) for _ in range(10)]
    # This conflicts with any snapshot on the standby, also with that of a pg_promote() that waits.
    for statement in ("insert into report default values", "delete from report", "vacuum report", "truncate report"):
        conn.execute(statement)

    if trouble == "torn record":
        crash_within_a_record(primary, ahead, connect)
        assert ask(ahead, RECEIVED) > ask(ahead, REPLAYED)
    else:
        crash(primary)
    if "restart" in trouble:
        for standby in (ahead, behind):
            crash(standby)
            start(standby)
        assert (ask(ahead, RECEIVED) or 0) < written
    if trouble == "query after a restart":
        start_report()
        configure(ahead, "recovery_min_apply_delay", "0")
        eventually(lambda: ask(ahead, REPLAY_WAITS_FOR) == "relation")
        assert ask(ahead, POSITION) is None
    if "query" in trouble:
        assert ask(ahead, REPLAYED) < written

    promoted = promote_as_the_guide_says(behind, ahead)
    assert ask(promoted, "select array_agg(id order by id) from mdm.aa_job") == acknowledged
    assert enqueue(connect(dsn=promoted.dsn())) > max(acknowledged)


def test_doctor_fails_only_for_two_writable_servers_of_one_cluster(nodes, tmp_path):
    def check(*hosts, options="target_session_attrs=read-write"):
        dsn = f"host={','.join(map(str, hosts))} dbname=mdm user=test_mdm_monitor {options}"
        code, out, _ = run(dsn, "doctor", "--json")
        [finding] = [each for each in json.loads(out) if each["check"] == "primary"]
        assert code == (finding["state"] == "fail"), out
        return finding

    hosts = db1, db2, db3 = [node.socket_dir for node in nodes]
    (tmp_path / "route").symlink_to(db1)
    assert check(*hosts, tmp_path / "route")["state"] == "ok"
    with unrelated_server() as other:
        with psycopg.connect(other.dsn()) as conn:
            conn.execute("create role test_mdm_monitor login")
        assert check(db1, other.socket_dir)["found"].count("accepts writes") == 2

    crash(nodes[0])
    promote(nodes[1])
    finding = check(*hosts)
    assert finding["state"] == "ok"
    assert f"{db1}:5432 not checked" in finding["found"]

    start(nodes[0])
    for order in (hosts, hosts[::-1]):
        finding = check(*order)
        assert finding["state"] == "fail"
        assert finding["remedy"].startswith(f"stop the former primary {db1}:5432: ")
    read_only_login = "target_session_attrs=primary options='-c default_transaction_read_only=on'"
    assert check(*hosts, options=read_only_login)["state"] == "fail"
    configure(nodes[0], "default_transaction_read_only", "on")
    eventually(lambda: ask(nodes[0], "show transaction_read_only") == "on")
    assert check(*hosts)["state"] == "ok"
    configure(nodes[0], "default_transaction_read_only", "off")

    promote(nodes[2])
    assert check(db2, db3)["remedy"].startswith("decide which is the primary")
    eventually(lambda: "First make sure that no standby has been promoted" in run(nodes[0].dsn(), "status")[1])

    for node in nodes:
        with psycopg.connect(node.dsn(), autocommit=True, options="-c synchronous_commit=local") as conn:
            conn.execute("revoke execute on function pg_control_system() from public")
    assert check(*hosts)["state"] == "skipped"
