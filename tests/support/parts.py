"""The parts of the suite that bin/test runs."""

from collections import defaultdict
from functools import cache
from itertools import count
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
    # These need a database or a dashboard for each test.
    "runner/cli/commands/test_doctor.py",
    "runner/kinds/index/test_handler.py",
    "runner/web/test_mounted.py",
    "runner/web/test_remedies.py",
)
# Each has a test that takes minutes. If it started last, the other workers would be idle until it ends.
FIRST_PATHS = (
    "e2e/test_bin_run.py",
    "migrations/test_hosted.py",
    "releases/test_oldest_libraries.py",
    "runner/django/test_project.py",
    "runner/celery/test_parity.py",
    "e2e/test_chaos.py",
)


@cache
def is_slow_file(file):
    return any(file.is_relative_to(TESTS / path) for path in SLOW_PATHS)


def has_only_slow_tests(path):
    return path.match("test_*.py") and is_slow_file(path) and "mark.smoke" not in path.read_text(encoding="utf-8")


def is_slow(item, case):
    """Return whether only --all runs this case of a test. Cases count from 0."""
    if sampled := item.get_closest_marker("sampled"):
        return case % sampled.args[0] != 0 or bool(item.get_closest_marker("slow"))
    if item.get_closest_marker("smoke"):
        return False
    return bool(item.get_closest_marker("slow")) or is_slow_file(item.path)


def split(items, part):
    """Return the tests of a part in the order to run them, and the others."""
    cases = defaultdict(count)
    chosen, others = [], []
    for item in items:
        if part == "version-dependent":
            is_chosen = not item.get_closest_marker("any_version")
        else:
            is_chosen = is_slow(item, next(cases[item.path, item.originalname])) == (part == "slow")
        (chosen if is_chosen else others).append(item)
    places = {TESTS / path: place for place, path in enumerate(FIRST_PATHS)}
    return sorted(chosen, key=lambda item: places.get(item.path, len(places))), others
