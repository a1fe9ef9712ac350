"""Everything that a seed can switch on. Each name in these tables is a feature, as `--with` and `--without` take it."""

from typing import Any, Final

SHARED_LIMIT: Final = "provider"
REACTION: Final = "reaction"  # the kind that on_death names
SIGNALS: Final = ("approved", "paid")

# The settings of a shared limit and of a kind, with the values to draw from. Each rate also gets a burst.
LIMITS: Final[dict[str, list[Any]]] = {
    "max_running": [1, 2, 3],
    "max_running_per_tenant": [1, 1, 2],
    "max_rate": ["6/s", "15/s"],
    "max_rate_per_tenant": ["4/s", "8/s"],
    "max_rate_per_lock_key": ["2/s", "4/s"],
}
SETTINGS: Final[dict[str, list[Any]]] = {
    **LIMITS,
    "max_running_per_lock_key": [2, 3],
    "shared_limit": [SHARED_LIMIT],
    "fair": [True],
    "strict_order": [True],
    "timeout": [1, 2],
    "max_attempts": [1, 2],
    "priority": [50, 200],
    "expires_after": [1, 3],
    "on_death": [REACTION],
    "react_to_cancel": [True],
    "idempotent": [True],
    "retention_done": [0, 2],
    "retention_dlq": [0, 2],
    "retention_failed": [0, 2],
    "audit_level": ["exceptions"],
}
# The settings that an operator changes during a run, with the value that switches each off.
CHANGEABLE: Final[dict[str, Any]] = {
    **dict.fromkeys(LIMITS),
    "max_running_per_lock_key": 1,
    "shared_limit": None,
    "fair": False,
    "strict_order": False,
    "react_to_cancel": False,
    "idempotent": False,
}

# The options of a job: feature -> the option, and the values to draw from.
OPTIONS: Final[dict[str, tuple[str, list[Any]]]] = {
    "delay": ("at", [0.5, 2]),
    "expires": ("expires", [0.3, 2]),
    "job_priority": ("priority", [10, 300]),
}
# The values of on_conflict. Jobs have idempotency keys only in a seed that has one of them.
CONFLICTS: Final = ("ignore", "ignore_while_unfinished", "update")

# What a handler does. Each name is a method of `Program`.
# These can come anywhere in a program: name -> the chance that it comes between two waits.
CALLS: Final = {
    "step": 0.3,
    "progress": 0.3,
    "work": 0.6,
    "ignore_cancel": 0.2,
    "write": 0.7,
    "spawn": 0.1,
    "take_token": 0.2,
}
# These end a program, and commit a write in their own way.
ENDINGS: Final = ("connection", "finish", "chunks")
# What a program waits for.
WAITS: Final = ("sleep", "signal", "children")
# How a handler fails: see `Program.planned_error`.
ERRORS: Final = (
    "error",
    "permanent_error",
    "retry_later",
    "snooze",
    "rate_limited",
    "rate_limited_tenant",
    "rate_limited_lock_key",
    "hang",
)

# What producers and operators do besides enqueuing: a method of `Actions` -> how often it happens in a seed.
ACTIONS: Final = {
    "batch": 5,
    "schedule": 3,
    "run_schedule": 3,
    "send_signal": 8,
    "cancel": 12,
    "cancel_many": 3,
    "discard": 6,
    "discard_many": 3,
    "replay": 14,
    "replay_many": 3,
    "run_now": 5,
    "retry_many": 3,
    "pause": 3,
    "disable": 3,
    "change_kind": 3,
    "change_shared": 3,
    "tenant_limit": 3,
    "end_cool_down": 3,
    "inspect": 2,
    "purge": 1,
    "cleanup": 5,
    "migrate": 1,
}
# Each is a method of `Faults`, and happens once in a seed.
FAULTS: Final = ("kill", "terminate", "freeze", "end_sessions", "restart", "crash", "old_snapshot")

OTHERS: Final = (
    "tenants",
    "lock_key",
    "debounce",  # an update also delays its job, up to max_wait
    "continue",  # ctx.continue_with
    "async",
    "bulk",
    "redact",
    "poison",  # a handler kills its process
    "slow_commit",  # a producer or operator keeps its transaction open for a while
    "rollback",
    "split",  # the second runner takes only one kind or tenant
    "processes",
    "max_jobs",
    "cap",
)
FEATURES: Final = (*SETTINGS, *OPTIONS, *CONFLICTS, *CALLS, *ENDINGS, *WAITS, *ERRORS, *ACTIONS, *FAULTS, *OTHERS)
# Most seeds have these, because many other features show nothing without them.
BASICS: Final = ("tenants", "lock_key", "write", "work")
