"""The scenario `incidents`: what a crash, a tenant's backlog or a refused job costs everybody else."""

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from time import sleep
from typing import Final

from incident_crashes import CRASHES
from incident_neighbours import NEIGHBOURS
from incidentkit import Figures, open_site
from kit import Bench

CASES: Final = {**CRASHES, **NEIGHBOURS}
STAGGER_SECONDS: Final = 5  # the jobs sleep, but starting a process takes CPU


def incidents(bench: Bench) -> None:
    """Run the cases side by side, each in its own database, for one version after the other."""
    names = [name for name in CASES if name in bench.options.workloads] or list(CASES)
    for commit in [*bench.options.against, ""]:
        with bench.database(commit):
            pass  # creates the template, which the cases would otherwise race for
        for name, figures in zip(names, _side_by_side(bench, commit, names), strict=True):
            case = f"{name} in {commit}" if commit else name
            for (measure, unit), value in figures.items():
                bench.report("incidents", f"{case}: {measure}", value, unit)


def _side_by_side(bench: Bench, commit: str, names: Sequence[str]) -> list[Figures]:
    def run(name: str) -> Figures:
        sleep(0 if bench.quick else STAGGER_SECONDS * names.index(name))
        with open_site(bench, commit) as site:
            return CASES[name](site)

    with ThreadPoolExecutor(len(names)) as pool:
        return list(pool.map(run, names))
