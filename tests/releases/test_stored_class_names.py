"""Saved errors, Django's task results and Celery's results name a class with its module, so that is a stored format."""

import ast
from collections import Counter
from importlib import import_module
from itertools import product

import pytest
from psycopg.types.json import Jsonb

from factories.jobs import call, enqueue, make_kind, violations
from releases.caught_errors import FAILURES, jobs
from releases.versions import CHECKOUT, RELEASED

pytestmark = pytest.mark.parametrize("release", [RELEASED[-1]], indirect=True)

DRAIN = ("--handlers", "releases.caught_errors", "--kinds", "catching", "--drain")
TURNS = ["".join(each) for each in product("on", repeat=3)]  # whether an old or a new runner takes each
# No handler meets these.
NEVER_STORED = {
    "jobrunner.db.plan.draft.Part",
    "jobrunner.db.plan.renames.Evidence",
    "jobrunner.worker.commit.transaction.Cause",
    "jobrunner.worker.hooks._Abandoned",
}


def exceptions_and_enums(source):
    """Return (module, name) for those of a release. A class counts if one of its bases is named like either."""
    classes = [
        (".".join(path.relative_to(source).with_suffix("").parts).removesuffix(".__init__"), node)
        for path in (source / "jobrunner").rglob("*.py")
        for node in ast.parse(path.read_text(encoding="utf-8")).body
        if isinstance(node, ast.ClassDef)
    ]
    endings, found = ("Error", "Exception", "Warning", "Enum", "Canceled"), set()
    while True:
        bases = (*endings, *(name for _, name in found))
        more = {(module, c.name) for module, c in classes if any(ast.unparse(b).endswith(bases) for b in c.bases)}
        if more == found:
            return found
        found = more


def test_exceptions_and_enums_keep_their_modules(release):
    classes = exceptions_and_enums(release.source / "runner")
    assert {("jobrunner.context", "InvalidSignal"), ("jobrunner.errors", "Snooze")} <= classes
    for module, name in sorted(classes):
        if f"{module}.{name}" not in NEVER_STORED:
            assert getattr(import_module(module), name).__module__ == module, name


def test_caught_errors_come_again_through_an_upgrade_a_mixed_fleet_and_a_rollback(
    server_of, release, connect, tmp_path
):
    server = server_of(release)
    dsn, log = server.dsn(), tmp_path / "calls"
    conn = connect(dsn=dsn)
    make_kind(conn, "catching", max_attempts=1)
    ids, taken = {}, Counter()
    for number, runner in enumerate("ononon"):
        if number == 1:
            CHECKOUT.install_schema(server, dsn, "migrate")
        for turns in TURNS:
            if turns[taken[turns] :].startswith(runner):
                if taken[turns]:
                    call(conn, "put_signal", key=f"turn {taken[turns]}", options=Jsonb({"job_id": ids[turns]}))
                else:
                    ids[turns] = enqueue(conn, "catching", {"log": str(log)})
                taken[turns] += 1
        if runner == "o":  # 0.19.0 misses a class while another worker imports its module
            release.run(dsn, *DRAIN, "--concurrency", "1")
        else:
            CHECKOUT.run(dsn, *DRAIN)

    ends = {turns: jobs.status(conn, job_id) for turns, job_id in ids.items()}
    assert {turns: end.last_error or end.result for turns, end in ends.items()} == dict.fromkeys(TURNS, [*FAILURES] * 2)
    calls = Counter(log.read_text().splitlines())
    assert calls == {f"{job_id} {name}": 2 for job_id in ids.values() for name in FAILURES}
    assert violations(conn) == {}
