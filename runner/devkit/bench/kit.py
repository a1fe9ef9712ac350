"""What every scenario needs: a durable server, fresh databases, pgbench, a real jobrunner, its records."""

import os
import re
import shutil
import socket
import struct
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path
from statistics import geometric_mean, median
from typing import IO, Final, NamedTuple, TypeVar

import psycopg
from commits import export
from figures import Figure, common_rounds, percentile, ratio_interval
from tables import settle, wait_until

from devkit import devserver
from devkit.devserver import Server
from devkit.leftovers import prefix

RECORD: Final = struct.Struct("<dd")  # what benchhandlers and the drivers of the peers write
HERE: Final = Path(__file__).resolve().parent
RUNNER: Final = HERE.parents[1]
MIGRATE: Final = "import sys; from jobrunner import schema; schema.migrate(sys.argv[1])"
_numbers = count(1)

K = TypeVar("K")
T = TypeVar("T")
Measured = float | Sequence[float]


@dataclass(frozen=True, slots=True)
class Options:
    """What was asked for."""

    quick: bool = False
    json: bool = False
    peers: Sequence[str] = ()  # the names of those to measure
    minutes: float | None = None
    runs: int = 1
    workloads: Sequence[str] = ()
    chart: Path | None = None
    markdown: bool = False
    slices: int = 2
    against: Sequence[str] = ()  # earlier commits
    slow_peer_slices: int | None = None
    stretch: float = 1.0  # of the scenario `fleet`
    rows: int | None = None  # of the scenario `platform`


class Turns(NamedTuple):
    """What pgbench has done."""

    rate: float  # transactions a second
    done: int


@dataclass(slots=True)
class Bench:
    """One run of the scenarios: where, and how long."""

    server: Server
    options: Options
    log: Path
    figures: list[Figure] = field(default_factory=list)
    versions: dict[str, str] = field(default_factory=dict)
    templates: dict[str, str] = field(default_factory=dict)  # migrated databases, by commit
    usable_peers: dict[str, bool] = field(default_factory=dict)  # of those that were tried

    @property
    def quick(self) -> bool:
        """Whether it is only to be seen that it works."""
        return self.options.quick

    def alternate(self, systems: Mapping[K, Callable[[], T]]) -> dict[K, list[T]]:
        """Measure each system once per round. Every other round is reversed, so a drifting machine favours none."""
        results: dict[K, list[T]] = {name: [] for name in systems}
        order = list(systems)
        for _ in range(self.options.runs):
            for name in order:
                results[name].append(systems[name]())
            order.reverse()
        return results

    def version(self, name: str, version: str) -> None:
        """Print the version of a measured system, once."""
        if name not in self.versions:
            self.versions[name] = version
            print(f"bench: {name} {version}", file=sys.stderr if self.options.json else sys.stdout, flush=True)

    def report(
        self, scenario: str, measure: str, value: Measured, unit: str, of: Measured | None = None, limit: str = ""
    ) -> None:
        """Print a figure and keep it. `of` is what the baseline `limit` reached in the same run.

        A list of measurements is reported as its median and range.
        """
        runs = value if isinstance(value, Sequence) else [value]
        baseline = median(of) if isinstance(of, Sequence) else of
        self._print(Figure(scenario, measure, median(runs), unit, baseline, limit, runs))

    def compare(
        self,
        scenario: str,
        measure: str,
        slices: Sequence[float],
        unit: str,
        of: Sequence[float] | None = None,
        limit: str = "",
    ) -> None:
        """Like `report`, for slices: their geometric mean, and its ratio to the baseline with an interval."""
        if of:
            slices, of = common_rounds(slices, of)
        baseline, interval = (geometric_mean(of), ratio_interval(slices, of)) if of else (None, None)
        self._print(Figure(scenario, measure, geometric_mean(slices), unit, baseline, limit, slices, interval))

    def _print(self, figure: Figure) -> None:
        self.figures.append(figure)
        print(figure.json() if self.options.json else figure.text(), flush=True)

    def table(self, header: Sequence[str], rows: Iterable[Sequence[str]]) -> None:
        """With --markdown, print a comparison as a table."""
        if self.options.markdown:
            table = (header, ["---"] * len(header), *rows)
            lines = ["|" + "".join(f" {cell} |" if cell else " |" for cell in row) for row in table]
            print("", *lines, "", sep="\n", flush=True)

    def times(
        self,
        scenario: str,
        measure: str,
        seconds: Sequence[float],
        *percents: float,
        of: Sequence[float] = (),
        limit: str = "",
    ) -> None:
        """Report percentiles in milliseconds, beside those of other times; raises when nothing was measured."""
        if not seconds:
            raise SystemExit(f"bench: nothing was measured of {scenario}, {measure}")
        for percent in percents:
            beside = percentile(of, percent) * 1000 if of else None
            value = percentile(seconds, percent) * 1000
            self.report(scenario, f"{measure}, p{percent:g}", value, "ms", beside, limit)

    @contextmanager
    def empty_database(self, template: str = "template1") -> Iterator[str]:
        """A database with nothing but the template; the handlers' records begin anew."""
        name = f"bench_{next(_numbers)}"
        with psycopg.connect(self.server.dsn("postgres"), autocommit=True) as admin:
            admin.execute(f"create database {name} template {template}".encode())
        self.forget()
        try:
            yield self.server.dsn(name)
        finally:
            with psycopg.connect(self.server.dsn("postgres"), autocommit=True) as admin:
                admin.execute(f"drop database {name} with (force)".encode())

    def sources(self, commit: str) -> Path:
        """Return the directory with the package `jobrunner` of a commit, or of the working tree for an empty string."""
        return export(commit, self.server.base / "commits") / "runner" if commit else RUNNER

    @contextmanager
    def database(self, commit: str = "") -> Iterator[str]:
        """A fresh migrated database with the kinds noop and write; the server is quiet when it starts."""
        if commit not in self.templates:
            name = self.templates[commit] = f"migrated_{next(_numbers)}"
            with psycopg.connect(self.server.dsn("postgres"), autocommit=True) as admin:
                admin.execute(f"create database {name}".encode())
            environ = {**os.environ, "PYTHONPATH": str(self.sources(commit))}
            subprocess.run([sys.executable, "-c", MIGRATE, self.server.dsn(name)], env=environ, check=True)
        with self.empty_database(self.templates[commit]) as dsn:
            with psycopg.connect(dsn, autocommit=True) as conn:
                conn.execute("create table bench_effect (job_id bigint)")
                conn.execute("select mdm.set_job_kind('noop'), mdm.set_job_kind('write')")
                settle(conn)
            yield dsn

    @contextmanager
    def runner(
        self,
        dsn: str,
        *arguments: str,
        kinds: str = "noop",
        handlers: str = "benchhandlers",
        environ: Mapping[str, str] | None = None,
        commit: str = "",
    ) -> Iterator[subprocess.Popen[bytes]]:
        """A real jobrunner process, with metrics and heartbeats as in production; ended at the end."""
        command = [str(Path(sys.executable).with_name("jobrunner")), "--kinds", kinds, "--handlers", handlers]
        command += ["--metrics-port", "0"]
        env = {"JOBRUNNER_DSN": dsn, "PYTHONPATH": f"{self.sources(commit)}:{HERE}:{HERE}/peers", **(environ or {})}
        with self.process([*command, *arguments], env) as process:
            yield process

    @contextmanager
    def process(
        self, command: Sequence[str], environ: Mapping[str, str], errors: IO[bytes] | None = None
    ) -> Iterator[subprocess.Popen[bytes]]:
        """A worker process, which leaves its records in BENCH_LOG; ended at the end."""
        process = subprocess.Popen(
            command,
            env={**os.environ, "BENCH_LOG": str(self.log), **environ},
            stdout=subprocess.DEVNULL,
            stderr=errors or subprocess.DEVNULL,
        )
        try:
            yield process
        finally:
            if process.poll() is None:
                process.terminate()
            try:
                process.wait(30)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()

    @contextmanager
    def redis(self) -> Iterator[str]:
        """Start an empty Redis server on loopback, without persistence, and yield its URL."""
        with socket.create_server(("127.0.0.1", 0)) as unused:
            port = unused.getsockname()[1]

        def listens() -> bool:
            with socket.socket() as client:
                return client.connect_ex(("127.0.0.1", port)) == 0

        banner = subprocess.check_output(["redis-server", "--version"], text=True)
        self.version("Redis", banner.partition("v=")[2].partition(" ")[0])
        command = ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", ""]
        with self.process([*command, "--dir", str(self.server.base)], {}):
            wait_until(listens, 30, "the start of Redis")
            yield f"redis://127.0.0.1:{port}/0"

    def pgbench(
        self,
        dsn: str,
        script: str,
        *,
        clients: int,
        seconds: float | None = None,
        rate: float | None = None,
        transactions: int | None = None,
        log: Path | None = None,
        mode: str = "",
        variables: Mapping[str, int] = frozendict(),
    ) -> Turns:
        """Run a script with pgbench, for some seconds or so many times a client.

        With `log`, it writes each transaction's times to a file whose name begins so. It then prepares no statement,
        because that would add round trips to each client's first transaction. `mode` overrides the choice of protocol.
        """
        with tempfile.NamedTemporaryFile("w", suffix=".sql") as file:
            file.write(script)
            file.flush()
            command = [str(self.server.bin / "pgbench"), "-n", "-j", "1", "-f", file.name]
            command += ["-c", str(clients), "-M", mode or ("simple" if log or "\\gset" in script else "prepared")]
            command += ["--log", f"--log-prefix={log}"] if log else []
            command += ["-T", str(int(seconds))] if seconds else ["-t", str(transactions)]
            command += [f"--define={name}={value}" for name, value in variables.items()]
            command += ["-R", str(rate)] if rate else []
            done = subprocess.run([*command, dsn], capture_output=True, text=True, check=False)
        if rate and not done.returncode and "actually processed: 0\n" in done.stdout:
            return Turns(0.0, 0)  # the schedule is random, so a low rate may start nothing
        found = re.search(r"actually processed: (\d+).*?tps = ([\d.]+)", done.stdout, re.DOTALL)
        if found is None or done.returncode:
            raise SystemExit(f"pgbench failed: {done.stderr.strip() or done.stdout}")
        return Turns(float(found[2]), int(found[1]))

    def forget(self) -> None:
        """Let the handlers' records begin anew; no worker is there."""
        for file in self.log.iterdir():
            file.unlink()

    def rewind(self) -> None:
        """Let the handlers' records begin anew, while workers have their files open."""
        for file in self.log.iterdir():
            os.truncate(file, 0)

    def started(self) -> int:
        """How many handlers have started."""
        return sum(file.stat().st_size for file in self.log.iterdir()) // RECORD.size

    def starts(self) -> list[tuple[float, float]]:
        """The handlers' records: the payload's t, the wall clock at the start."""
        found: list[tuple[float, float]] = []
        for file in self.log.iterdir():
            data = file.read_bytes()
            found += RECORD.iter_unpack(data[: len(data) // RECORD.size * RECORD.size])
        return found


@contextmanager
def durable_server(options: Options, settings: Mapping[str, str] | None = None) -> Iterator[Bench]:
    """A server with durable commits on disk, and the directory for the handlers' records."""
    base = Path(tempfile.mkdtemp(prefix=f"{prefix()}bench"))
    log = Path(tempfile.mkdtemp(prefix=f"{prefix()}bench", dir="/dev/shm" if Path("/dev/shm").is_dir() else None))
    os.chmod(base, 0o755)
    server = devserver.start(
        base,
        options={
            "fsync": "on",
            "shared_buffers": "512MB",
            "max_wal_size": "4GB",
            "max_connections": "400",
            "jit": "off",
            "log_line_prefix": "%a: ",  # pickups.py counts the statements of an application
            **(settings or {}),
        },
    )
    try:
        yield Bench(server, options, log)
    finally:
        devserver.stop(server)
        shutil.rmtree(base, ignore_errors=True)
        shutil.rmtree(log, ignore_errors=True)
