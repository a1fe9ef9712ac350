"""Whatever connects works with the setup that the guides recommend, and says why when it cannot connect."""

from functools import partial
from itertools import permutations

import httpx
import psycopg
import pytest

import hosts
import incli
from browser import PAGES, Browser, close_browsers
from devkit.demo.ports import free_port
from every_command import INSTALLER, OPERATOR, PRODUCER, SCHEMA_CHANGES, SERVERS, everyday_uses, left_out
from factories.jobs import enqueue, make_kind, status, value
from runnerkit import TERM, eventually, jobrunner, options, run
from servers.pgbouncer import pgbouncer
from servers.production import PASSWORD, production

RUNNER, VIEWER, INDEXER = "runner", "viewer", "index_builder"
ROLES = {
    PRODUCER: "mdm_producer",
    RUNNER: "mdm_worker",
    OPERATOR: "mdm_admin, mdm_monitor",
    VIEWER: "mdm_monitor",
    INDEXER: "mdm_indexer",
}
WRONG = "battery-staple"


@pytest.fixture
def site():
    with production() as servers:
        yield servers


@pytest.fixture
def conn(site):
    """The superuser's connection to the primary."""
    with psycopg.connect(site.primary.dsn(), autocommit=True) as connection:
        yield connection
    close_browsers()


def test_everything_works_with_the_recommended_setup(site, conn, tmp_path, monkeypatch):
    """The steps share one pair of servers and one installation, which take most of the time."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    install(site, conn)
    uses = use_every_command(site, conn)
    assert left_out([*(use.command for use in uses), *SERVERS, *SCHEMA_CHANGES]) == []
    run_a_job(site, conn)
    serve_metrics(site)
    use_own_dashboard(site, conn)
    use_mounted_dashboard(site, conn)

    for login, command, _ in uses:
        assert_blames_password(*incli.run(site.dsn(login, WRONG), *command.split()))
    for command in SCHEMA_CHANGES:
        assert_blames_password(*incli.run(site.dsn(INSTALLER, WRONG), *command.split()))
    try_hosts_in_any_order(site)
    try_a_pooler(site)
    reach_only_the_standby(site, conn)

    conn.execute("delete from mdm.aa_job where status = 'pending'")
    code, _, err = incli.run(site.dsn(INSTALLER), "uninstall", "--yes")
    assert code == 0, err


def assert_blames_password(code, out, err):
    said = out + err
    assert code != 0
    assert "authentication failed" in said
    assert "password in the DSN" in said
    for misleading in ("pg_hba.conf", "SSL required", "is the server running", WRONG):
        assert misleading not in said


def install(site, conn):
    code, _, err = incli.run(site.dsn(INSTALLER), "migrate")
    assert code == 0, err
    for login, roles in ROLES.items():
        conn.execute(f"create role {login} login password '{PASSWORD}' in role {roles}")


def use_every_command(site, conn):
    uses = []
    for use in everyday_uses(conn):
        code, out, err = incli.run(site.dsn(use.login), *use.command.split())
        assert code == 0, (use, out, err)
        assert use.output in out, use
        uses.append(use)
    return uses


def run_a_job(site, conn):
    make_kind(conn, "noop")
    arguments = options(["noop", "index_sync"], "--listen-dsn", site.dsn(RUNNER))
    with jobrunner(site.dsn(RUNNER), *arguments, JOBRUNNER_DDL_DSN=site.dsn(INDEXER)) as runner:
        eventually(lambda: runner.events("runner_started") or runner.process.poll() is not None)
        job_id = enqueue(conn, "noop")
        eventually(lambda: status(conn, job_id) == "done" or runner.process.poll() is not None)
        runner.signal(TERM)
        assert runner.end() == 0
        assert status(conn, job_id) == "done"
        assert not runner.events("database_lost")
    assert_blames_password(*run(site.dsn(RUNNER, WRONG), *options(["noop"])))
    assert_blames_password(*run(site.dsn(RUNNER), *arguments, JOBRUNNER_DDL_DSN=site.dsn(INDEXER, WRONG)))


def answer_of(visitor, path):
    try:
        return visitor.get(path)
    except httpx.ConnectError:
        return None


def serve_metrics(site):
    port = str(free_port())
    with jobrunner(site.dsn(VIEWER), "exporter", "--port", port):
        scraper = Browser(f"http://127.0.0.1:{port}")
        assert "mdm_jobs_database_up 1" in eventually(partial(answer_of, scraper, "/metrics")).text
    assert_blames_password(*run(site.dsn(VIEWER, WRONG), "exporter", "--port", port))


def use_own_dashboard(site, conn):
    port = str(free_port())
    address = f"http://127.0.0.1:{port}"
    job_id = enqueue(conn, "noop")
    with jobrunner(site.dsn("unused", WRONG), "web", "--changes", "--port", port) as web:
        eventually(partial(answer_of, Browser(address), "/healthz"))
        viewer = Browser(address).log_in(VIEWER, PASSWORD)
        for path in PAGES:
            viewer.text(path)
        assert viewer.post("/act/stop", job_id=job_id).status_code == 403
        assert status(conn, job_id) == "pending"
        Browser(address).log_in(OPERATOR, PASSWORD).post("/act/stop", job_id=job_id)
        assert status(conn, job_id) == "failed"

        assert Browser(address).post("/login", user=OPERATOR, password=WRONG).status_code == 401
        [line] = web.events("login_refused")
        assert " user=ops " in line
        assert "password authentication failed" in line
        Browser(address).post("/login", user="ada\nlovelace\x1b[0m" * 100, password=WRONG)
        [_, line] = web.log.splitlines()
        assert r'user="ada\nlovelace\u001b[0m' in line
        assert len(line) < 1000
        assert WRONG not in web.log


def use_mounted_dashboard(site, conn):
    job_id = enqueue(conn, "noop")
    with hosts.in_fastapi(site.dsn(OPERATOR)) as address:
        user = hosts.staff(address)
        for path in PAGES:
            user.text(hosts.PREFIX + path)
        user.post(f"{hosts.PREFIX}/act/stop", job_id=job_id)
    assert status(conn, job_id) == "failed"
    with hosts.in_fastapi(site.dsn(OPERATOR, WRONG)) as address:
        answer = hosts.staff(address).get(f"{hosts.PREFIX}/")
    assert answer.status_code == 503
    assert "password authentication failed" in answer.text


def try_hosts_in_any_order(site):
    for ports in permutations([site.primary.port, site.down_port]):
        assert_blames_password(*incli.run(site.dsn(OPERATOR, WRONG, ports), "status"))
    for ports in permutations([site.standby.port, site.down_port]):
        code, _, err = incli.run(site.dsn(OPERATOR, ports=ports), "status")
        assert code == 4
        assert f"127.0.0.1:{site.standby.port}: session is read-only" in err
        assert f"127.0.0.1:{site.down_port}: Connection refused" in err
        assert "is the primary running" in err


def try_a_pooler(site):
    base = site.primary.base
    tls = f"client_tls_sslmode = require\nclient_tls_cert_file = {base}/cert.pem\nclient_tls_key_file = {base}/key.pem"
    settings = f"auth_type = scram-sha-256\n{tls}"
    with pgbouncer(site.primary, settings=settings, passwords={OPERATOR: PASSWORD}) as port:
        for command in ("status", "doctor"):
            assert_blames_password(*incli.run(site.dsn(OPERATOR, WRONG, [port]), command))


def reach_only_the_standby(site, conn):
    """As with an address that has not followed a switchover yet."""
    written = value(conn, "select pg_current_wal_lsn()::text")
    with psycopg.connect(site.standby.dsn(), autocommit=True) as standby:
        eventually(lambda: value(standby, "select pg_last_wal_replay_lsn() >= %s::pg_lsn", written))
    on_standby = partial(site.dsn, ports=[site.standby.port], query="")
    for login, arguments in [(RUNNER, options(["noop"])), (PRODUCER, ["enqueue", "a"]), (OPERATOR, ["pause", "a"])]:
        code, _, err = run(on_standby(login), *arguments)
        assert code == 1
        assert "connect to the primary" in err
