"""Plays each seed on a server of its own, asks the oracles, and keeps the records of a seed that breaks a promise."""

import argparse
import json
import re
import shutil
import tempfile
from collections.abc import Iterable
from pathlib import Path
from time import monotonic
from typing import Any, Final

from chaos.swarm.app import LOG_FILE, PLAN_FILE, App
from chaos.swarm.cluster import new_cluster
from chaos.swarm.driver import Driver
from chaos.swarm.features import FEATURES
from chaos.swarm.history import History
from chaos.swarm.oracles import ORACLES
from chaos.swarm.plan import Plan, choose_features, draw_plan
from chaos.world import Connection, World
from servers.cluster import ROOT

QUICK_SEEDS: Final = (2, 5, 6, 9, 10)  # together they have every feature; 6 and 9 have faults
SEEDS: Final = range(1, 21)
RECORDS: Final = ROOT / "build" / "swarm"
MESSAGES_PER_ORACLE: Final = 4


def add_options(parser: argparse.ArgumentParser) -> None:
    group = parser.add_argument_group("options of swarm")
    group.add_argument("--seeds", type=_seeds, help="such as 7, 3,9 or 100-199; default: 1-20, or a few with --quick")
    names: dict[str, Any] = {"type": _features, "default": set(), "metavar": "FEATURES"}
    group.add_argument("--with", dest="always", help="features that every seed has, such as continue,batch", **names)
    group.add_argument("--without", dest="never", help="features that no seed has", **names)
    group.add_argument("--plan", type=_plan, help=f"play this {PLAN_FILE} instead of seeds")


def run(world: World, conn: Connection) -> None:
    options = world.options
    if options.plan:
        _play(world, options.plan)
        return
    for seed in options.seeds or (QUICK_SEEDS if world.quick else SEEDS):
        _play(world, draw_plan(seed, (choose_features(seed) | options.always) - options.never))


def _play(world: World, plan: Plan) -> None:
    began = monotonic()
    folder = Path(tempfile.mkdtemp(dir=world.marks))
    (folder / PLAN_FILE).write_text(json.dumps(plan, indent=1))
    (folder / LOG_FILE).touch()
    with new_cluster(folder) as cluster:
        driver = Driver(App(folder), cluster)
        driver.play()
        history = History(driver)
        counts = f"{len(plan['features'])} features, {len(history.jobs)} jobs, {len(history.runs)} runs"
        broken = [*driver.problems, *_ask_oracles(history)]
        print(f"  seed {plan['seed']}: {counts}, {monotonic() - began:.0f} s", flush=True)
        for message in broken:
            world.fault(f"seed {plan['seed']}: {message}")
        if broken:
            print(f"  records: {_keep_records(history, folder)}", flush=True)


def _ask_oracles(history: History) -> list[str]:
    broken = []
    for oracle in ORACLES:
        messages = list(dict.fromkeys(oracle(history)))
        broken += [f"{oracle.__name__}: {message}" for message in messages[:MESSAGES_PER_ORACLE]]
        if len(messages) > MESSAGES_PER_ORACLE:
            broken.append(f"{oracle.__name__}: and {len(messages) - MESSAGES_PER_ORACLE} more")
    return broken


def _keep_records(history: History, folder: Path) -> Path:
    records: Path = RECORDS / str(history.plan["seed"])
    records.mkdir(parents=True, exist_ok=True)
    for name in (PLAN_FILE, LOG_FILE):
        shutil.copy(folder / name, records)
    _write_lines(records / "events.jsonl", history.events, without="random")
    _write_lines(records / "jobs.jsonl", history.versions, without="previous")
    (records / "server.log").write_text(history.cluster.server_log())
    (records / "runners.log").write_text(history.cluster.runner_log())
    return records


def _write_lines(path: Path, items: Iterable[object], without: str) -> None:
    lines = ({name: value for name, value in vars(item).items() if name != without} for item in items)
    path.write_text("".join(json.dumps(line, default=repr) + "\n" for line in lines))


def _seeds(text: str) -> list[int]:
    seeds: list[int] = []
    for part in text.split(","):
        match = re.fullmatch(r"(\d+)(?:-(\d+))?", part)
        span = range(int(match[1]), int(match[2] or match[1]) + 1) if match else None
        if not span:
            raise argparse.ArgumentTypeError(f"{part!r} is neither a number nor a rising range, such as 100-199")
        seeds += span
    return seeds


def _features(text: str) -> set[str]:
    names = set(text.split(","))
    if unknown := names.difference(FEATURES):
        raise argparse.ArgumentTypeError(f"{min(unknown)!r} is no feature: use {', '.join(FEATURES)}")
    return names


def _plan(path: str) -> Any:
    try:
        return json.loads(Path(path).read_text())
    except (OSError, ValueError) as error:
        raise argparse.ArgumentTypeError(f"cannot read the plan {path}: {error}") from None
