"""`cancel` and `jobs cancel`, and their other name, `stop`."""

import json

import pytest

from factories.jobs import Connection, audit, enqueue, job, status
from incli import run

NAMES = ("cancel", "stop")


@pytest.mark.parametrize("name", NAMES)
@pytest.mark.parametrize("by_filter", [False, True])
def test_both_names_report_and_store_the_same(conn: Connection, dsn: str, name: str, by_filter: bool) -> None:
    job_id = enqueue(conn)
    command = ("jobs", name, "--kind", "reindex") if by_filter else (name, str(job_id))
    assert "add --yes to confirm" in run(dsn, *command)[2]
    assert status(conn, job_id) == "pending"
    code, out, log = run(dsn, *command, "--reason", "withdrawn", "--yes", "--json")
    assert code == 0, log
    assert json.loads(out) == [{"job_id": job_id, "outcome": "stopped"} | ({} if by_filter else {"remedy": None})]
    assert status(conn, job_id) == "failed"
    assert job(conn, job_id)["last_error"] == "stopped: withdrawn"
    assert audit(conn, job_id)[-1]["action"] == "job_stop"


@pytest.mark.parametrize("group", [(), ("jobs",)], ids=str)
def test_help_of_stop_names_cancel_and_has_the_same_options(dsn: str, group: tuple[str, ...]) -> None:
    cancel, stop = (" ".join(run(dsn, *group, name, "--help")[1].split()) for name in NAMES)
    assert f"Another name for `{' '.join(('jobrunner', *group, 'cancel'))}`." in stop
    assert "stop" not in cancel.lower()
    assert "--reason" in cancel
    assert stop.partition("Options:")[2].replace("_STOP_", "_CANCEL_") == cancel.partition("Options:")[2]


@pytest.mark.parametrize("name", NAMES)
def test_each_name_reads_its_own_variables(
    conn: Connection, dsn: str, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    by_id, by_filter = enqueue(conn), enqueue(conn)
    monkeypatch.setenv(f"jobrunner_{name}_yes".upper(), "1")
    monkeypatch.setenv(f"jobrunner_jobs_{name}_yes".upper(), "1")
    run(dsn, name, str(by_id))
    assert status(conn, by_id) == "failed"
    run(dsn, "jobs", name, "--all")
    assert status(conn, by_filter) == "failed"


def test_mistake_in_cancel_is_reported_as_itself(dsn: str) -> None:
    for command in (("cancel", "--nonsense"), ("jobs", "cancel", "--nonsense")):
        code, _, log = run(dsn, *command)
        assert code == 2
        assert "--nonsense" in log
