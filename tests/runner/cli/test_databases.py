"""--database NAME=DSN for migrate, status and doctor, and its invalid uses."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from incli import run
from jobrunner.cli.environment import drop_service_ports, warn_of_unknown
from jobrunner.kinds.email import smtp

pytestmark = pytest.mark.any_version


@pytest.mark.parametrize(("command", "exit_code"), [("migrate", 4), ("status", 4), ("doctor", 1)])
def test_unreachable_database_stops_no_other(fresh_dsn: str, tmp_path: Path, command: str, exit_code: int) -> None:
    databases = [f"--database=down=host={tmp_path}", f"--database=up={fresh_dsn}"]
    code, out, err = run(fresh_dsn, command, "--json", *databases)
    found = json.loads(out)
    assert code == exit_code
    assert found["up"]["result"]
    assert found["up"]["error"] is None
    assert err.startswith("jobrunner: database down: ")
    assert found["down"]["error"]


def test_variable_lists_databases_and_dsn_overrides_it(dsn: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("JOBRUNNER_DATABASE", f"north={dsn}\n\n  south={dsn}\n")
    code, out, _ = run(dsn, "status")
    assert code == 0
    assert [line for line in out.splitlines() if line.startswith("==")] == ["== north", "== south"]
    assert "== north" not in run(dsn, "status", "--dsn", dsn)[1]


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("--database postgresql://user:secret@/db?host=TMP", "must be NAME=DSN"),
        ("--database a=secret", "--database a is not a connection string"),
        ("--database a=host=TMP --database a=host=TMP", "the name a twice"),
        ("--database a=host=TMP --dsn host=TMP", "cannot be combined"),
        ("--database a=host=TMP --database b=host=TMP --listen-dsn host=TMP", "belongs to one database"),
        ("--processes 2 --once", "--once runs a single job"),
        ("--processes 0", "--processes"),
    ],
)
def test_invalid_use_is_refused(dsn: str, tmp_path: Path, arguments: str, message: str) -> None:
    code, _, err = run(dsn, *arguments.replace("TMP", str(tmp_path)).split())
    assert code == 2
    assert message in err
    assert "secret" not in err


def test_kubernetes_service_variables_are_not_settings(
    dsn: str, monkeypatch: pytest.MonkeyPatch, lines: pytest.LogCaptureFixture
) -> None:
    ports = ("JOBRUNNER_METRICS_PORT", "JOBRUNNER_WEB_PORT", "JOBRUNNER_SMTP_PORT", "JOBRUNNER_PORT")
    for name in ports:
        monkeypatch.setenv(name, "tcp://127.0.0.1:9187")
    assert run(dsn, "status")[0] == 0
    environ = {**dict.fromkeys(ports, "tcp://127.0.0.1:9187"), "JOBRUNNER_CLAMD": "tcp://127.0.0.1:3310"}
    drop_service_ports(environ)
    assert list(environ) == ["JOBRUNNER_CLAMD"]
    others = ("JOBRUNNER_SERVICE_HOST", "JOBRUNNER_METRICS_SERVICE_PORT_HTTP", "JOBRUNNER_PORT_9187_TCP_ADDR")
    warn_of_unknown(dict.fromkeys([*others, "JOBRUNNER_MISSPELT"], "1"), [], [])
    assert len(lines.records) == 1


def test_kubernetes_service_variable_is_no_smtp_port() -> None:
    """An embedded runner does not pass through the command line."""
    assert smtp._port({"JOBRUNNER_SMTP_PORT": "tcp://127.0.0.1:2525"}, 587) == 587
