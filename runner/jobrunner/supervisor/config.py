"""What a supervisor is asked to do."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from jobrunner.db.dsn_function import Dsn
from jobrunner.worker.config import Mode
from jobrunner.worker.limits.local_rates import Cap


@dataclass(frozen=True, slots=True)
class Database:
    """A database, and how to start a child for it."""

    name: str | None  # None for the only database of a command without --database
    dsn: Dsn
    environ: Mapping[str, str]
    assignment: object  # sent to the child, which finds it in Link.assignment


@dataclass(frozen=True, slots=True)
class Config:
    """The settings of the whole command."""

    command: Sequence[str]  # starts a child; the arguments of Link are appended
    databases: Sequence[Database]
    processes: int  # for each database
    mode: Mode
    grace_seconds: float
    caps: Mapping[str, Cap]
