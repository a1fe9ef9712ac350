"""The ordinary log names every job that is done, because a review after a restore has nothing else."""

import logging
import re
import subprocess

import pytest

from factories.jobs import enqueue_many, make_kind
from jobrunner.model.job import ClaimedRow
from jobrunner.process import logs
from jobrunner.worker.reporter import Reporter
from runnerkit import drain, said
from servers.cluster import ROOT

HANDLERS = {
    "nothing": lambda job, ctx: None,
    "write": lambda job, ctx: ctx.write("select 1"),
    "connection": lambda job, ctx: ctx.connection() and None,
}


def rows(ids):
    empty = ClaimedRow._make([None] * len(ClaimedRow._fields))
    return [empty._replace(id=job_id, job_kind="logged", claimed_by="host" * 100) for job_id in ids]


def logged_ids(lines):
    shared = [line["job_ids"].split(",") for line in said(lines, "jobs_done")]
    assert [len(ids) for ids in shared] == [line["count"] for line in said(lines, "jobs_done")]
    return sorted([line["job_id"] for line in said(lines, "job_done")] + [int(each) for ids in shared for each in ids])


@pytest.mark.parametrize("style", HANDLERS)
def test_each_job_is_named_once(conn, dsn, lines, style):
    enqueue_many(conn, make_kind(conn, "logged"), 40)
    with lines.at_level(logging.INFO, "jobrunner"):
        drain(dsn, {"logged": HANDLERS[style]}, concurrency=4)
    assert logged_ids(lines) == [job_id for (job_id,) in conn.execute("select id from mdm.aa_job order by id")]


def test_lines_fit_into_one_write_to_a_pipe(lines):
    ids = list(range(2**63 - 1000, 2**63))
    with lines.at_level(logging.INFO, "jobrunner"):
        Reporter().note_done(rows(ids))
    assert logged_ids(lines) == ids
    for formatter in (logs.TextFormatter(), logs.JsonFormatter()):
        assert max(len(formatter.format(record).encode()) for record in lines.records) < 4000


@pytest.mark.parametrize("formatter", [logs.TextFormatter(), logs.JsonFormatter()])
def test_command_of_the_restore_guide_prints_the_ids(lines, tmp_path, formatter):
    with lines.at_level(logging.INFO, "jobrunner"):
        Reporter().note_done(rows([1]))
        Reporter().note_done(rows([20, 30]))
        logs.job_event(logging.INFO, "job_waiting", *rows([4]))
    (tmp_path / "runner1.log").write_text("\n".join(map(formatter.format, lines.records)))
    [command] = re.findall("^grep .*", (ROOT / "docs/operate/backups.md").read_text(encoding="utf-8"), re.MULTILINE)
    assert subprocess.check_output(["sh", "-c", command], cwd=tmp_path, text=True).split() == ["1", "20", "30"]
