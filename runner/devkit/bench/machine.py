"""What the machine, a process and the server have used so far, as the kernel and the server count it."""

import ctypes
import os
from contextlib import suppress
from pathlib import Path
from time import clock_gettime, monotonic
from typing import Any, Final

import psycopg

CORES: Final = os.cpu_count() or 1
TICKS: Final = os.sysconf("SC_CLK_TCK")
STAT: Final = Path("/proc/stat")
STATES: Final = ("user", "nice", "system", "idle", "iowait", "irq", "softirq", "steal")  # its first columns


class Stopwatch:
    """Measures from its creation. It leaves out stolen time, in which a virtual machine's host ran something else."""

    def __init__(self) -> None:
        self._began = monotonic()
        self._busy = busy_seconds()
        self._stolen = _core_seconds()["steal"]

    def own_share(self) -> float:
        """Return the share of the time so far that was not stolen."""
        stolen = (_core_seconds()["steal"] - self._stolen) / CORES
        seconds = monotonic() - self._began
        return 1 - stolen / seconds if stolen < seconds else 1.0  # a very short time can be less than one tick

    def read(self) -> tuple[float, float]:
        """Return the seconds that have passed, and the seconds of CPU that the machine has used, at least one tick."""
        return (monotonic() - self._began) * self.own_share(), max(busy_seconds() - self._busy, 1 / TICKS)


def busy_seconds() -> float:
    """Seconds that all cores together have worked since the start of the machine, for any of its processes."""
    return sum(seconds for state, seconds in _core_seconds().items() if state not in ("idle", "iowait", "steal"))


def _core_seconds() -> dict[str, float]:
    """Return how long all cores together have been in each state."""
    counts = STAT.read_text().split("\n", 1)[0].split()[1:]
    return {state: int(ticks) / TICKS for state, ticks in zip(STATES, counts, strict=False)}


def process_seconds(pid: int) -> float:
    """Seconds of CPU that a process has used; 0 when it is gone."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
    except OSError:
        return 0.0
    return (int(fields[11]) + int(fields[12])) / TICKS


def ended_children_seconds(pid: int) -> float:
    """Seconds of CPU that the children of a process have used, as far as they have ended and been reaped."""
    fields = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
    return (int(fields[13]) + int(fields[14])) / TICKS


def precise_seconds(pid: int) -> float:
    """Like `process_seconds`, but in nanoseconds rather than ticks of 10 ms."""
    clock = ~pid << 3 | 2  # the ID that clock_getcpuclockid gives a process's CPU clock on Linux
    try:
        return clock_gettime(clock)
    except OSError:
        return 0.0


def resident_mb(pid: int) -> float:
    """Resident memory of a process in MB; 0 when it is gone."""
    return _status_mb(pid, "VmRSS:")


def peak_mb(pid: int) -> float:
    """The most resident memory that a process has had, in MB; 0 when it is gone."""
    return _status_mb(pid, "VmHWM:")


def _status_mb(pid: int, field: str) -> float:
    try:
        lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    except OSError:
        return 0.0
    return sum(int(line.split()[1]) for line in lines if line.startswith(field)) * 1024 / 1e6


def family_mb(pid: int) -> float:
    """Resident memory of a process and its children in MB. Pages that they share count for each."""
    return sum(map(resident_mb, _family(pid)))


def signal_family(pid: int, signal: int) -> None:
    """Send a signal to a process and its children."""
    for member in _family(pid):
        with suppress(ProcessLookupError):
            os.kill(member, signal)


def _family(pid: int) -> list[int]:
    try:
        children = [
            child for file in Path(f"/proc/{pid}/task").glob("*/children") for child in file.read_text().split()
        ]
    except OSError:
        children = []
    return [pid, *(member for child in children for member in _family(int(child)))]


def wal_bytes(conn: psycopg.Connection[Any]) -> int:
    """How far the server has written its WAL."""
    [(position,)] = conn.execute("select (pg_current_wal_insert_lsn() - '0/0')::bigint").fetchall()
    return int(position)


def slow_down_cpu() -> bool:
    """Turn off two kinds of speculative execution for this process and its children. False if neither can be.

    Linux offers this as a defense against Spectre. A loop in Python then takes about half as long again.
    """
    set_speculation, store_bypass, indirect_branch, disable = 53, 0, 1, 4  # from linux/prctl.h
    prctl = ctypes.CDLL(None).prctl
    results = [prctl(set_speculation, feature, disable, 0, 0) for feature in (store_bypass, indirect_branch)]
    return 0 in results
