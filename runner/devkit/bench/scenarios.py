"""The scenarios by name. Each measures our system and, where there is one, a limit beside it, in the same run."""

from collections.abc import Callable, Mapping
from typing import Final

from celery_tasks import celery
from chunk_jobs import chunks
from customers import customers
from enqueueing import enqueue
from fair import fair
from fanouts import fan_out
from fleets import fleet
from incidents import incidents
from kit import Bench
from limits import limits
from mails import mail
from noops import drain
from orm_jobs import orm, orm_backlog, orm_network
from overhead import overhead
from pickups import pickup
from plain_sql import plain_sql
from platform_jobs import platform
from rates import rates
from slow_jobs import slow_job
from snapshots import held_snapshot, mixed
from streams import late_commits, steady
from sweeps import sweep
from trickles import trickle
from webhook_bursts import webhooks
from workflows import workflows
from workloads import waiting, workloads
from writes import computing, distant, network, write

SCENARIOS: Final[Mapping[str, Callable[[Bench], None]]] = {
    "enqueue": enqueue,
    "drain": drain,
    "plain-sql": plain_sql,
    "workloads": workloads,
    "waiting": waiting,
    "orm": orm,
    "orm-network": orm_network,
    "orm-backlog": orm_backlog,
    "write": write,
    "computing": computing,
    "network": network,
    "distant": distant,
    "pickup": pickup,
    "trickle": trickle,
    "workflows": workflows,
    "slow-job": slow_job,
    "steady": steady,
    "late-commits": late_commits,
    "held-snapshot": held_snapshot,
    "mixed": mixed,
    "fleet": fleet,
    "rates": rates,
    "limits": limits,
    "incidents": incidents,
    "fair": fair,
    "sweep": sweep,
    "fan-out": fan_out,
    "platform": platform,
    "overhead": overhead,
    "chunks": chunks,
    "mail": mail,
    "webhooks": webhooks,
    "celery": celery,
    "customers": customers,
}
