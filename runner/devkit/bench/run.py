"""bin/bench: runs scenarios one after the other on a durable server of its own and prints what was measured."""

import argparse
import os
import platform
import subprocess
import sys
from importlib.metadata import version
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent))

from chunk_jobs import PARTS as CHUNK_PARTS
from commits import resolve
from fleets import CASES as FLEET_CASES
from incidents import CASES
from kit import Options, durable_server
from limits import PARTS as LIMIT_PARTS
from machine import slow_down_cpu
from platform_jobs import MIN_ROWS
from platform_jobs import PARTS as PLATFORM_PARTS
from queues import DBOS, OTHER_TOOLS, PEERS
from scenarios import SCENARIOS
from trickles import LOAD_OF_WORKLOAD
from work import COMPUTING, ORM_WORKLOADS, WORKLOADS, WRITES
from workflows import PARTS

from devkit.aging import TRAFFIC
from devkit.leftovers import begin_run


def main(arguments: list[str] | None = None) -> int:
    """Run the scenarios named, or all."""
    parser = argparse.ArgumentParser(
        prog="bin/bench",
        description="Measures on a throw-away server with durable commits. Figures compare within one run only.",
        epilog="What each scenario measures, and how to install the peers: docs/development/benchmarks.md.",
    )
    parser.add_argument(
        "scenarios", nargs="*", metavar="scenario", help=f"one or more of: {', '.join(SCENARIOS)} (default: all)"
    )
    parser.add_argument(
        "--quick", action="store_true", help="small and short, to see that it works; the figures mean little"
    )
    output = parser.add_mutually_exclusive_group()
    output.add_argument("--json", action="store_true", help="print one JSON object a line for each figure")
    output.add_argument("--markdown", action="store_true", help="also print the comparisons as Markdown tables")
    peer_names = [peer.name for peer in (*PEERS, DBOS, *OTHER_TOOLS)]
    which_peers = parser.add_mutually_exclusive_group()
    which_peers.add_argument("--peers", action="store_true", help="run the installed peers too")
    which_peers.add_argument(
        "--peer",
        action="append",
        default=[],
        choices=peer_names,
        metavar="NAME",
        help=f"run this peer too (repeatable): {', '.join(peer_names)}",
    )
    parser.add_argument("--slow-cpu", action="store_true", help="slow down the CPU for the server and all workers")
    parser.add_argument(
        "--minutes",
        type=float,
        help="length of a stream or measurement (the default depends on the scenario)",
    )
    parser.add_argument(
        "--stretch",
        type=float,
        default=5,
        metavar="N",
        help="fleet: make round trips, commits and jobs N times as long, and divide rates by N (default: 5)",
    )
    parser.add_argument("--rows", type=int, metavar="N", help="platform and chunks: the number of entities")
    parser.add_argument("--runs", type=int, help="rounds of scenarios without slices (default: 3, or 1 with --quick)")
    parser.add_argument("--slices", type=int, help="slices per system (default: 12, or 2 with --quick)")
    parser.add_argument(
        "--slow-peer-slices", type=int, metavar="N", help="orm: fewer slices for Celery, Procrastinate and DBOS"
    )
    parser.add_argument(
        "--against",
        action="append",
        default=[],
        metavar="COMMIT",
        help="also measure this commit, in the scenarios that support it (repeatable)",
    )
    parser.add_argument(
        "--workload",
        action="append",
        default=[],
        choices=[
            *WORKLOADS,
            *WRITES,
            *ORM_WORKLOADS,
            *COMPUTING,
            *TRAFFIC,
            *PARTS,
            *LIMIT_PARTS,
            *LOAD_OF_WORKLOAD,
            *CASES,
            *FLEET_CASES,
            *PLATFORM_PARTS,
            *CHUNK_PARTS,
        ],
        metavar="NAME",
        help="in a scenario with several workloads, run only this one and its baseline (repeatable)",
    )
    parser.add_argument("--chart", type=Path, metavar="FILE", help="drain: draw the result as an SVG file")
    options = parser.parse_args(arguments)
    unknown = [name for name in options.scenarios if name not in SCENARIOS]
    if unknown:
        parser.error(f"unknown scenario {', '.join(unknown)}: choose from {', '.join(SCENARIOS)}")
    if options.minutes is not None and options.minutes <= 0:
        parser.error("--minutes must be more than 0")
    if not 1 <= options.stretch <= 10:
        parser.error("--stretch must be from 1 to 10")
    if options.rows is not None and options.rows < MIN_ROWS:
        parser.error(f"--rows must be at least {MIN_ROWS}")
    if options.runs is not None and options.runs < 1:
        parser.error("--runs must be at least 1")
    for flag, slices in (("--slices", options.slices), ("--slow-peer-slices", options.slow_peer_slices)):
        if slices is not None and slices < 2:
            parser.error(f"{flag} must be at least 2, or a ratio has no interval")
    for commit in options.against:
        if resolve(commit) is None:
            parser.error(f"--against: this repository has no commit {commit}")
    if options.chart and not (options.chart.parent.is_dir() and "drain" in (options.scenarios or SCENARIOS)):
        parser.error("--chart needs the scenario drain and a file in an existing directory")
    is_slowed = options.slow_cpu and slow_down_cpu()
    if options.slow_cpu and not is_slowed:
        parser.error("--slow-cpu: this kernel does not let a process turn off speculative execution; leave it out")
    begin_run()
    runs = options.runs or (1 if options.quick else 3)
    asked = Options(
        options.quick,
        options.json,
        peer_names if options.peers else options.peer,
        options.minutes,
        runs,
        options.workload,
        options.chart,
        options.markdown,
        options.slices or (2 if options.quick else 12),
        options.against,
        options.slow_peer_slices,
        options.stretch,
        options.rows,
    )
    with durable_server(asked) as bench:
        if not (bench.server.bin / "pgbench").exists():
            parser.error(
                f"{bench.server.bin} has no pgbench: set JOBRUNNER_PG_BIN to one that has (Debian: postgresql-15)"
            )
        bench.version("cores", str(os.process_cpu_count()))
        bench.version("mdm jobs", version("mdm-jobs"))
        bench.version("Python", platform.python_version())
        bench.version(
            "PostgreSQL", subprocess.check_output([bench.server.bin / "postgres", "-V"], text=True).split()[2]
        )
        for name in options.scenarios or SCENARIOS:
            SCENARIOS[name](bench)
    return 0


if __name__ == "__main__":
    sys.exit(main())
