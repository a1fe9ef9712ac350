"""--reload restarts with changed handlers, waits after an error, and shuts down like any runner."""

from __future__ import annotations

import signal
from pathlib import Path

import pytest

from factories.jobs import Connection, enqueue, make_kind, statuses
from runnerkit import eventually, jobrunner

pytestmark = [pytest.mark.slow, pytest.mark.any_version]


def save(path: Path, text: str) -> None:
    """Replace a file at once, as an editor does."""
    scratch = path.with_suffix(".new")
    scratch.write_text(text)
    scratch.rename(path)


def test_reload_restarts_with_the_changed_handlers(
    conn: Connection, dsn: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    make_kind(conn, "greet")
    monkeypatch.chdir(tmp_path)
    module = tmp_path / "greetings.py"
    text = "import threading\n\n\ndef greet(job, ctx):\n    threading.Event().wait()\n\n\nHANDLERS = {'greet': greet}\n"
    save(module, text)
    with jobrunner(dsn, "--reload", "--handlers", "greetings", "--kinds", "greet") as command:
        enqueue(conn, "greet")
        eventually(lambda: statuses(conn) == {"running": 1})
        save(module, "def greet(")
        eventually(lambda: "correct that line" in command.log)
        assert statuses(conn) == {"pending": 1}  # the hung job was released
        save(module, text.replace("threading.Event().wait()", "pass"))
        eventually(lambda: statuses(conn) == {"done": 1})
        assert conn.execute("select attempts from mdm.aa_job").fetchall() == [(1,)]
        command.signal(signal.SIGTERM)
        assert command.end() == 0
