"""What goes wrong around the jobs."""

import signal
from time import sleep

import psycopg

from chaos.swarm.cluster import RUNNER, Cluster
from chaos.swarm.event import Event
from chaos.world import crash
from devkit import devserver
from devkit.processes import children, signal_all
from runnerkit import KILL, TERM


class Faults:
    """The faults for one event. Its `do` names a method."""

    def __init__(self, cluster: Cluster, event: Event) -> None:
        self.cluster = cluster
        self.event = event
        self.runner = event.random.choice(cluster.runners)

    def kill(self) -> None:
        self.runner.signal(KILL)
        self.runner.end()

    def terminate(self) -> None:
        self.runner.signal(TERM)
        self.runner.end()

    def freeze(self) -> None:
        pids = [self.runner.pid, *children(self.runner.pid)]
        signal_all(pids, signal.SIGSTOP)
        sleep(self.event.seconds)
        signal_all(pids, signal.SIGCONT)

    def end_sessions(self) -> None:
        """End two thirds of the runners' sessions."""
        pids = [row.pid for row in self.cluster.rows("select pid from pg_stat_activity where usename = %s", RUNNER)]
        for pid in self.event.random.sample(pids, len(pids) * 2 // 3):
            self.cluster.rows("select pg_terminate_backend(pid) from pg_stat_activity where pid = %s", pid)

    def restart(self) -> None:
        self.cluster.restart_server(devserver.stop)

    def crash(self) -> None:
        self.cluster.restart_server(crash)

    def old_snapshot(self) -> None:
        """Hold a snapshot, as a long report or a backup does."""
        with psycopg.connect(self.cluster.dsn(), application_name="driver") as conn:
            conn.execute("set transaction isolation level repeatable read; select from swarm.effect")
            sleep(3 * self.event.seconds)
