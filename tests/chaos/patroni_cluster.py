"""Three PostgreSQL nodes under Patroni, with one etcd member, all on loopback."""

import json
import os
import shutil
import signal
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from http.client import HTTPConnection
from pathlib import Path
from typing import Any, Final

import psycopg

from devkit import devserver
from devkit.demo.ports import free_port
from devkit.devbinaries import own, server_user
from devkit.devserver import Server
from devkit.processes import signal_server
from runnerkit import eventually
from servers.cluster import make_base

HOST: Final = "127.0.0.1"
PASSWORD: Final = "chaos"
WAIT_SECONDS: Final = 120


@dataclass(frozen=True, slots=True)
class Node:
    name: str
    server: Server
    api_port: int
    patroni: subprocess.Popen[bytes]

    def request(self, path: str, body: object = None) -> int:
        """Call Patroni's REST API, and return the status, or 0 without an answer."""
        with suppress(OSError), closing(HTTPConnection(HOST, self.api_port, timeout=WAIT_SECONDS)) as client:
            client.request("POST" if body else "GET", path, json.dumps(body) if body else None)
            return client.getresponse().status
        return 0

    def is_promoted(self) -> bool:
        with suppress(psycopg.OperationalError), psycopg.connect(self.server.dsn("postgres")) as conn:
            return conn.execute("select pg_is_in_recovery()").fetchone() == (False,)
        return False

    def kill(self) -> None:
        """Kill Patroni and PostgreSQL, as a power failure would."""
        self.patroni.kill()
        self.patroni.wait()
        signal_server(self.server, signal.SIGKILL)

    def close(self) -> None:
        self.patroni.kill()
        self.patroni.wait()
        signal_server(self.server, signal.SIGQUIT)
        eventually(lambda: devserver.running_pid(self.server) is None)


@dataclass(frozen=True, slots=True)
class Cluster:
    nodes: list[Node]

    @property
    def dsn(self) -> str:
        hosts = ",".join(f"{HOST}:{node.server.port}" for node in self.nodes)
        return f"postgresql://postgres:{PASSWORD}@{hosts}/postgres?target_session_attrs=read-write"

    def wait_for(self, role: str) -> Node:
        """Return the node that is `primary`, `synchronous` or `asynchronous`."""
        found: list[Node] = eventually(
            lambda: [node for node in self.nodes if node.request(f"/{role}") == 200], WAIT_SECONDS, 0.3
        )
        return found[0]


@contextmanager
def cluster(binaries: Path) -> Iterator[Cluster]:
    with ExitStack() as stack:
        etcd = _start_etcd(stack)
        made = Cluster([_start_node(stack, name, binaries, etcd) for name in ("a", "b", "c")])
        try:
            made.wait_for("synchronous")
            yield made
        except BaseException:
            for node in made.nodes:
                print(f"-- {node.name}\n{(node.server.base / 'output').read_text()[-1500:]}")
            raise


def _start_etcd(stack: ExitStack) -> str:
    client = f"{HOST}:{free_port()}"
    peer = f"http://{HOST}:{free_port()}"
    command = ["etcd", f"--listen-client-urls=http://{client}", f"--advertise-client-urls=http://{client}"]
    command += [f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}"]
    _start(stack, _directory(stack), [*command, f"--initial-cluster=default={peer}"])
    return client


def _start_node(stack: ExitStack, name: str, binaries: Path, etcd: str) -> Node:
    base = _directory(stack)
    server = Server(binaries, base, base, free_port())
    api_port = free_port()
    (base / "patroni.yml").write_text(json.dumps(_settings(name, server, api_port, etcd)))
    own(base / "patroni.yml")
    node = Node(name, server, api_port, _start(stack, base, ["patroni", "patroni.yml"]))
    stack.callback(node.close)
    return node


def _settings(name: str, server: Server, api_port: int, etcd: str) -> dict[str, Any]:
    timing = {"ttl": 12, "loop_wait": 1, "retry_timeout": 5}
    logins = [{"auth-local": "trust"}, {"auth-host": "scram-sha-256"}]
    return {
        "scope": "chaos",
        "name": name,
        "etcd3": {"host": etcd},
        "watchdog": {"mode": "off"},
        "restapi": {"listen": f"{HOST}:{api_port}", "connect_address": f"{HOST}:{api_port}"},
        "bootstrap": {
            "dcs": {**timing, "synchronous_mode": True, "synchronous_mode_strict": True},
            "initdb": [{"encoding": "UTF8"}, *logins, "no-locale", "no-sync"],
        },
        "postgresql": {
            "listen": f"{HOST}:{server.port}",
            "connect_address": f"{HOST}:{server.port}",
            "data_dir": str(server.data),
            "bin_dir": str(server.bin),
            "pgpass": str(server.base / "pgpass"),
            "authentication": {
                "superuser": {"username": "postgres", "password": PASSWORD},
                "replication": {"username": "replicator", "password": PASSWORD},
            },
            "basebackup": [{"checkpoint": "fast"}],
            "parameters": {
                "unix_socket_directories": str(server.base),
                "shared_buffers": "32MB",
                "dynamic_shared_memory_type": "mmap",
                "wal_retrieve_retry_interval": "500ms",
            },
        },
    }


def _directory(stack: ExitStack) -> Path:
    base: Path = make_base()
    stack.callback(shutil.rmtree, base, ignore_errors=True)
    own(base)
    return base


def _start(stack: ExitStack, base: Path, command: list[str]) -> subprocess.Popen[bytes]:
    user = server_user()
    ignored = ("PG", "PYTHON", "PATRONI", "ETCD")  # these would override the settings above
    environ = {name: value for name, value in os.environ.items() if not name.startswith(ignored)}
    with (base / "output").open("w") as output:
        process = subprocess.Popen(
            command,
            cwd=base,
            env={**environ, "HOME": str(base)},
            stdout=output,
            stderr=output,
            user=user.pw_uid if user else None,
            group=user.pw_gid if user else None,
        )
    stack.callback(process.wait)
    stack.callback(process.kill)
    return process
