"""Facts about other processes, from Linux's /proc. A test that asks for one is skipped on other systems."""

import os
from pathlib import Path

from servers.cluster import missing


def require_proc():
    if not Path("/proc/self/stat").exists():
        missing("proc", "this system has no /proc")


def proc_path(pid, name):
    require_proc()
    return Path("/proc", str(pid), name)


def is_running(pid):
    """Whether the process exists and is not a zombie."""
    try:
        return proc_path(int(pid), "stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except FileNotFoundError, ProcessLookupError:
        return False


def rss_mib(pid):
    return int(proc_path(pid, "statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE") / 2**20
