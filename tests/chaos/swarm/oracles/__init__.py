"""Promises of the manual that hold in any order of events. Each oracle yields a message for what it finds broken.

Loosen an oracle only where the manual allows what happened.
"""

from typing import Final

from chaos.swarm.oracles import delivery, limits, traces, workflows

ORACLES: Final = (
    delivery.exactly_once,
    delivery.enqueued_once,
    delivery.unique_keys,
    delivery.generations,
    delivery.attempts,
    delivery.expiry,
    delivery.reactions,
    limits.concurrency,
    limits.rates,
    limits.strict_order,
    limits.held_back,
    workflows.restarts,
    workflows.outcomes,
    workflows.families,
    workflows.no_overlap,
    traces.quiet_logs,
    traces.bookkeeping,
    traces.erased,  # last, because it deletes the jobs
)
