"""The parts of the suite that bin/test runs."""

from functools import cache
from pathlib import Path

TESTS = Path(__file__).resolve().parents[1]
PARTS = ("quick", "slow", "version-dependent")
# Every test below these paths is slow, unless it is marked `smoke`.
SLOW_PATHS = (
    "devkit",
    "docs",
    "e2e",
    "migrations",
    "monitoring",
    "planner",
    "properties",
    "releases",
    # These start several processes per test.
    "runner/cli/commands/test_admin.py",
    "runner/cli/commands/test_jobs.py",
    "runner/deploy/test_registration.py",
    "runner/metrics/test_exporter.py",
    "runner/supervisor/test_supervisor.py",
    "runner/web/test_chromium.py",
)


@cache
def is_slow_file(file):
    return any(file.is_relative_to(TESTS / path) for path in SLOW_PATHS)


def has_only_slow_tests(path):
    return path.match("test_*.py") and is_slow_file(path) and "mark.smoke" not in path.read_text(encoding="utf-8")


def is_slow(item):
    if item.get_closest_marker("smoke"):
        return False
    return bool(item.get_closest_marker("slow")) or is_slow_file(item.path)


def is_in_part(item, part):
    if part == "version-dependent":
        return not item.get_closest_marker("any_version")
    return is_slow(item) == (part == "slow")
