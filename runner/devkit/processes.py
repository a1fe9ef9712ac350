"""Finds and signals the processes of a development server or a supervisor."""

import os
from contextlib import suppress
from pathlib import Path

from devkit.devserver import Server, running_pid


def children(pid: int) -> list[int]:
    found = []
    for stat in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):
            if int(stat.read_bytes().rpartition(b")")[2].split()[1]) == pid:
                found.append(int(stat.parent.name))
    return found


def signal_server(server: Server, number: int) -> list[int]:
    """Signal the postmaster and its children, which each have their own process group. Returns their pids."""
    postmaster = running_pid(server)
    pids = [postmaster, *children(postmaster)] if postmaster else []
    signal_all(pids, number)
    return pids


def signal_all(pids: list[int], number: int) -> None:
    for pid in pids:
        with suppress(ProcessLookupError):
            os.kill(pid, number)
