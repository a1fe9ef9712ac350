"""The three tiers of the suite. CONTRIBUTING.md says which tests belong in each."""

from collections import defaultdict
from functools import cache
from itertools import count
from pathlib import Path

TESTS = Path(__file__).resolve().parents[1]
TIERS = ("quick", "slow", "release")
# Every test below these paths is slow, unless it is marked `quick` or `release`.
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
    "runner/worker/metrics/test_exporter.py",
    "runner/supervisor/test_supervisor.py",
    "runner/web/test_chromium.py",
    # These need a database or a dashboard for each test.
    "runner/cli/commands/test_doctor.py",
    "runner/kinds/index/test_handler.py",
    "runner/web/test_mounted.py",
    "runner/web/test_remedies.py",
)
# Each case of these tests is a behaviour of its own, such as a race, a page or a fault, so a sample has them all.
UNSAMPLED_PATHS = (
    "docs",
    "e2e/test_chaos.py",
    "properties",
    "races",
    "releases",
    "runner/supervisor",
)


@cache
def has_slow_path(file):
    return any(file.is_relative_to(TESTS / path) for path in SLOW_PATHS)


def is_left_out(path, tier):
    """Return whether this is a file that the tier need not import, because it runs none of its tests."""
    if tier != "quick" or not path.match("test_*.py"):
        return False
    return has_slow_path(path) and "mark.quick" not in path.read_text(encoding="utf-8")


def tier_of(item, case):
    """Return the tier of this case of a test. Cases count from 0."""
    if item.get_closest_marker("release"):
        return "release"
    if quick := item.get_closest_marker("quick"):
        return "slow" if case % quick.kwargs.get("every", 1) else "quick"
    return "slow" if item.get_closest_marker("slow") or has_slow_path(item.path) else "quick"


def split(items, tier):
    """Return the tests of a tier, and the others."""
    cases = defaultdict(count)
    chosen, others = [], []
    for item in items:
        case = next(cases[item.path, item.originalname])
        (chosen if tier_of(item, case) == tier else others).append(item)
    return chosen, others


def sample(items):
    """Return the first case of each test, and the other cases. Under UNSAMPLED_PATHS, every case counts as a test."""
    cases = defaultdict(count)
    chosen, repeats = [], []
    for item in items:
        is_first = next(cases[item.path, item.originalname]) == 0
        is_unsampled = any(item.path.is_relative_to(TESTS / path) for path in UNSAMPLED_PATHS)
        (chosen if is_first or is_unsampled else repeats).append(item)
    return chosen, repeats
