"""Every group of dead jobs selects exactly its own jobs: in SQL, on the command line and in the dashboard."""

import json
import re
import subprocess
from html import unescape

import pytest

from browser import ADMIN, Browser, listed
from factories.errors import dead_ids, die_of, random_errors
from factories.jobs import call, enqueue, make_kind
from incli import run

SEEDS = [0, *(pytest.param(seed, marks=pytest.mark.release) for seed in range(1, 4))]


@pytest.mark.parametrize("seed", SEEDS)
def test_pattern_of_any_error_is_its_own_pattern(conn, seed):
    query = """
        select e from unnest(%s::text[]) e, mdm._error_fingerprint(e) pattern
        where mdm._error_fingerprint(pattern) <> pattern"""
    assert conn.execute(query, [random_errors(seed, 3000)]).fetchall() == []


@pytest.mark.parametrize("seed", SEEDS)
def test_group_selects_its_jobs_in_sql(conn, seed):
    expected = die_of(conn, random_errors(seed, 40))
    groups = call(conn, "group_dead_jobs")
    assert {each["similar_error"]: each["jobs"] for each in groups} == {key: len(ids) for key, ids in expected.items()}
    for pattern, job_ids in expected.items():
        for function in ("list_jobs", "search_jobs", "replay_jobs", "stop_jobs", "discard_jobs"):
            chosen = {"similar_error": pattern} | ({"status": "dlq"} if function == "stop_jobs" else {})
            assert {row["job_id"] for row in call(conn, function, filter=chosen)} == job_ids, (function, pattern)


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_printed_pattern_selects_its_jobs_when_pasted_into_a_shell(guarded, conn, seed):
    expected = die_of(conn, random_errors(seed, 60))
    head, *lines = run(guarded.dsn(), "dlq", "list", "--group", "--limit", "100")[1].splitlines()
    script = "printf '%s\\0' " + " ".join(line[head.index("error") :] for line in lines)
    patterns = subprocess.run(["bash"], input=script.encode(), capture_output=True, check=True).stdout.decode()
    assert sorted(patterns.split("\0")[:-1]) == sorted(expected)
    for pattern, job_ids in expected.items():
        printed = run(guarded.dsn(), "dlq", "discard", "--like", pattern, "--yes", "--json")[1]
        assert {row["job_id"] for row in json.loads(printed)} == job_ids, pattern


def test_printed_group_without_a_task_leaves_the_tasks_of_its_kind_alone(guarded, conn):
    kind = make_kind(conn, "django.default")
    job_id = enqueue(conn, kind)
    enqueue(conn, kind, {"django_task": "shop.greet"})
    conn.execute("update mdm.aa_job set (status, completed_at, last_error) = ('dlq', now(), 'broken')")
    task = run(guarded.dsn(), "dlq", "list", "--group")[1].splitlines()[-1].split()[2]
    printed = run(guarded.dsn(), "dlq", "list", "--kind", kind, "--task", task, "--like", "broken", "--json")[1]
    assert [row["id"] for row in json.loads(printed)] == [job_id]


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_links_and_forms_of_a_group_select_its_jobs(dashboard, conn, seed):
    expected = {max(job_ids): job_ids for job_ids in die_of(conn, random_errors(seed, 40)).values()}
    admin = Browser(dashboard).log_in(ADMIN)
    for row in admin.get("/dead").text.split("<tr>")[2:]:
        count, _, last, _, discard = map(unescape, re.findall(r'href="([^"]*)"', row))
        job_ids, before = expected.pop(int(last.rpartition("/")[2])), dead_ids(conn)
        assert set(listed(admin, count)) == job_ids
        assert admin.post("/act/discard", **admin.form(discard)).status_code == 303
        assert before - dead_ids(conn) == job_ids
    assert expected == {}
