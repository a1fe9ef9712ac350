"""The parts of the suite that bin/test runs."""

import re
from collections import defaultdict
from functools import cache
from itertools import count, islice
from pathlib import Path

TESTS = Path(__file__).resolve().parents[1]
PARTS = ("quick", "slow", "version-dependent", "newest-python")
# The part newest-python has the quick tests below these paths, and this test. It runs on the second server, so the part
# version-dependent leaves them out.
PYTHON_PATHS = ("runner", "producers")
FIRST_JOB = (TESTS / "docs/test_pages.py", "test_page_runs_as_written[README.md]")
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
    "e2e/test_chaos.py",
    "migrations/test_hosted.py",
    "releases/test_oldest_libraries.py",
    "e2e/test_bin_run.py",
    "runner/celery/test_parity.py",
    "planner/test_old_snapshot_hour.py",
    "runner/django/test_project.py",
)
ALL_ANY_VERSION = re.compile(r"^pytestmark = .*\bany_version\b", re.MULTILINE)


@cache
def is_below(file, paths):
    return any(file.is_relative_to(TESTS / path) for path in paths)


def has_only_slow_tests(file):
    return is_below(file, SLOW_PATHS) and "mark.smoke" not in file.read_text(encoding="utf-8")


def is_left_out(path, part):
    """Return whether this is a file that the part need not import, because it runs none of its tests."""
    if not path.match("test_*.py"):
        return False
    match part:
        case "quick":
            return has_only_slow_tests(path)
        case "version-dependent":
            return bool(ALL_ANY_VERSION.search(path.read_text(encoding="utf-8")))
        case "newest-python":
            return path != FIRST_JOB[0] and (not is_below(path, PYTHON_PATHS) or has_only_slow_tests(path))
    return False


def is_slow(item, case):
    """Return whether only --all runs this case of a test. Cases count from 0."""
    if sampled := item.get_closest_marker("sampled"):
        return case % sampled.args[0] != 0 or bool(item.get_closest_marker("slow"))
    if item.get_closest_marker("smoke"):
        return False
    return bool(item.get_closest_marker("slow")) or is_below(item.path, SLOW_PATHS)


def parts_of(item, case):
    """Return the part that runs this case on the first server, and the part that repeats it, if any."""
    first = "slow" if is_slow(item, case) else "quick"
    if (first == "quick" and is_below(item.path, PYTHON_PATHS)) or (item.path, item.name) == FIRST_JOB:
        return {first, "newest-python"}
    return {first} if item.get_closest_marker("any_version") else {first, "version-dependent"}


def split(items, part, workers):
    """Return the tests of a part in the order to run them, and the others."""
    cases = defaultdict(count)
    chosen, others = [], []
    for item in items:
        case = next(cases[item.path, item.originalname])
        (chosen if part in parts_of(item, case) else others).append(item)
    return longest_first(chosen, workers), others


def longest_first(items, workers):
    """Deal FIRST_PATHS out to the starts of the workers' shares. pytest-xdist cuts the list into equal shares."""
    owners = {TESTS / path: place % workers for place, path in enumerate(FIRST_PATHS)}
    rest = (item for item in items if item.path not in owners)
    ordered = []
    for worker in range(workers):
        size = (len(items) - len(ordered)) // (workers - worker)
        first = [item for item in items if owners.get(item.path) == worker]
        ordered += [*first, *islice(rest, max(0, size - len(first)))]
    return ordered
