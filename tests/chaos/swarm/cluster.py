"""The server and the runners of one seed. Runners and operators log in with only the roles that the manual names."""

import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from subprocess import TimeoutExpired
from typing import Any, Final

import psycopg
from psycopg.conninfo import make_conninfo
from psycopg.rows import namedtuple_row

from chaos.swarm.plan import TENANTS
from chaos.world import PATHS, Connection, restart
from devkit.devserver import Server
from jobrunner import Jobs
from runnerkit import TERM, Command
from servers.cluster import cluster_files, running_server

RUNNER: Final = "swarm_runner"
OPERATOR: Final = "swarm_operator"
# Set with ALTER SYSTEM, so that they outlast a restart.
SERVER_SETTINGS: Final = {
    "fsync": "off",
    "jit": "off",
    "synchronous_commit": "on",
    "track_commit_timestamp": "on",
    "log_line_prefix": "%n %e %a [%p] ",
}
# The trigger only watches. It keeps each job's history for the oracles, even after retention has deleted the job.
SETUP: Final = f"""
    create role {RUNNER} login in role mdm_worker;
    create role {OPERATOR} login in role mdm_admin, mdm_monitor;
    create schema swarm;
    create table swarm.effect (job_id bigint, uid int, place int, chunk int);
    create table swarm.version (
      no bigserial,
      job jsonb,
      is_deleted boolean,
      has_new_status boolean,
      began timestamptz default statement_timestamp(),
      at timestamptz default clock_timestamp(),
      xid xid8 default pg_current_xact_id());
    grant usage on schema swarm to public;
    grant all on swarm.effect to public;
    create function swarm.record_version() returns trigger language plpgsql security definer as $$
    begin
      insert into swarm.version (job, is_deleted, has_new_status)
      values (to_jsonb(coalesce(new, old)), tg_op = 'DELETE', old.status is distinct from new.status);
      return null;
    end $$;
    create trigger record_version after insert or delete or update of status, payload, available_at on mdm.aa_job
    for each row execute function swarm.record_version();
"""
FETCHERS: Final = "select count(*) from pg_stat_activity where application_name = 'jobrunner fetcher'"


class Cluster:
    def __init__(self, server: Server, folder: Path) -> None:
        self.server = server
        self.folder = folder
        self.runners: list[Command] = []
        self.exit_codes: list[int] = []  # of the runners that had to be replaced
        self._arguments: list[list[str]] = []
        self._former_runner_logs = ""
        self._former_server_logs = ""
        self._restarts = 0
        self._connections: dict[tuple[str, int, int], Connection] = {}

    # -- the server

    def dsn(self, user: str = "postgres") -> str:
        return make_conninfo(self.server.dsn(), user=user)

    def connection(self, user: str = "postgres") -> Connection:
        """This thread's connection of a user, opened again after a restart."""
        name = (user, threading.get_ident(), self._restarts)
        if name not in self._connections or self._connections[name].closed:
            self._connections[name] = psycopg.connect(self.dsn(user), autocommit=True, application_name="driver")
        return self._connections[name]

    def rows(self, query: str, *parameters: Any) -> list[Any]:
        """Run a query as the superuser, and return named tuples."""
        cursor = self.connection().cursor(row_factory=namedtuple_row)
        return cursor.execute(query, parameters or None).fetchall()

    def restart_server(self, stop: Callable[[Server], None]) -> None:
        stop(self.server)
        self._former_server_logs = self.server_log()  # a start begins a new log
        restart(self.server)
        self._restarts += 1

    def server_log(self) -> str:
        return self._former_server_logs + (self.server.base / "log").read_text(errors="replace")

    # -- the runners

    def start_runners(self, arguments: list[list[str]]) -> None:
        self._arguments = arguments
        self.runners = [self._start_runner(each) for each in arguments]

    def _start_runner(self, arguments: list[str]) -> Command:
        common = ("--handlers", "chaos.swarm.handlers", "--grace", "4", "--log-format", "json")
        return Command(self.dsn(RUNNER), *common, *arguments, PYTHONPATH=PATHS, SWARM_FOLDER=str(self.folder))

    def revive_runners(self) -> None:
        """Replace the runners that have exited."""
        for number, runner in enumerate(self.runners):
            code = runner.process.poll()  # type: ignore[no-untyped-call]
            if code is not None:
                self.exit_codes.append(code)
                self._former_runner_logs += runner.log
                runner.close()
                self.runners[number] = self._start_runner(self._arguments[number])

    def count_connected_runners(self) -> int:
        with suppress(psycopg.OperationalError):
            return int(self.rows(FETCHERS)[0].count)
        return 0

    def stop_runners(self) -> bool:
        """Ask the runners to stop, and return whether all did."""
        for runner in self.runners:
            runner.signal(TERM)
        with suppress(TimeoutExpired):
            for runner in self.runners:
                runner.end()
            return True
        return False

    def runner_log(self) -> str:
        return self._former_runner_logs + "".join(runner.log for runner in self.runners)

    def close(self) -> None:
        for runner in self.runners:
            runner.close()
        for conn in self._connections.values():
            conn.close()


@contextmanager
def new_cluster(folder: Path) -> Iterator[Cluster]:
    """A server with the schema and the tenants, for the seed in this folder. It has no runners yet."""
    with running_server(cluster_files("swarm", _install)) as server, closing(Cluster(server, folder)) as cluster:
        yield cluster


def _install(server: Server) -> None:
    Jobs().install(server.dsn())
    with psycopg.connect(server.dsn(), autocommit=True) as conn:
        conn.execute(SETUP)
        for name, value in SERVER_SETTINGS.items():
            conn.execute(f"alter system set {name} = '{value}'")
        for tenant in TENANTS:
            conn.execute("select mdm.create_tenant(%s, %s)", (tenant, tenant[-1]))
