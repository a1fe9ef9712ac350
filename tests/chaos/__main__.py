"""Kill, freeze and disconnect runners and servers. Exit with code 1 if a delivery guarantee is violated."""

import argparse
import sys
from time import monotonic

from chaos import (
    beats,
    crashes,
    disk,
    failover,
    limits,
    order,
    patroni,
    rates,
    returns,
    silent,
    storm,
    supervisor,
    weeks,
    windows,
    workflows,
    zombies,
)
from chaos.swarm import chapter as swarm
from chaos.world import world
from devkit.leftovers import begin_run

CHAPTERS = {
    "windows": windows.run,
    "zombies": zombies.run,
    "beats": beats.run,
    "weeks": weeks.run,
    "silent": silent.run,
    "returns": returns.run,
    "order": order.run,
    "workflows": workflows.run,
    "rates": rates.run,
    "limits": limits.run,
    "disk": disk.run,
    "failover": failover.run,
    "patroni": patroni.run,
    "supervisor": supervisor.run,
    "crashes": crashes.run,
    "storm": storm.run,
    "swarm": swarm.run,
}


def main() -> int:
    parser = argparse.ArgumentParser(prog="bin/chaos", description=__doc__)
    parser.add_argument("--quick", action="store_true", help="fewer rounds of each case")
    parser.add_argument("chapter", nargs="*", choices=[*CHAPTERS, []], help="default: all")
    swarm.add_options(parser)
    options = parser.parse_args()
    begin_run()
    began = monotonic()
    with world(options) as here:
        for name in options.chapter or CHAPTERS:
            from_here = monotonic()
            print(f"\n== {name}", flush=True)
            with here.connect() as conn:
                CHAPTERS[name](here, conn)
            print(f"({monotonic() - from_here:.0f} s)", flush=True)
        faults = here.faults
    print(f"\n{'NOTHING LOST' if not faults else 'BROKEN PROMISES'} after {monotonic() - began:.0f} s")
    for fault in faults:
        print(f"  {fault}")
    return 1 if faults else 0


if __name__ == "__main__":
    sys.exit(main())
