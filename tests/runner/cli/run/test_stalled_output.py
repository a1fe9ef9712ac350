"""A log that nobody reads costs lines and never jobs, and no log keeps SIGTERM from ending the runner."""

import io
import logging
import os
import pty
import re
import socket
import subprocess
import sys
import tty
from contextlib import ExitStack

import pytest

from factories.jobs import enqueue, make_kind, statuses, value
from jobrunner.cli.run import stalled_reader
from jobrunner.cli.run.stalled_reader import PatientWriter
from runnerkit import COMMAND, TERM, eventually, jobrunner, said

LINES = 3000
CHATTY = """
import logging, sys, threading
from jobrunner import Jobs
from jobrunner.cli.run import signals, stalled_reader
from jobrunner.worker.faults import stalls

stalled_reader.PATIENCE_SECONDS = 0.5
stalls.BLOCKED_LOG_SECONDS = 2
signals.EXIT_SECONDS = 1
jobs = Jobs()

@jobs.handler("chat")
def chat():
    sys.stderr.write("x" * 3000 + "\\n")
"""
BLOCKING = """
class Blocking(logging.Handler):
    def emit(self, record):
        if "job_done" in record.getMessage():
            threading.Event().wait()

logging.basicConfig(level=logging.INFO, handlers=[Blocking()])
"""
OPTIONS = ("--handlers", "chatty", "--kinds", "chat")


def socket_ends():
    return [each.detach() for each in socket.socketpair()]


def terminal_ends():
    reader, writer = pty.openpty()
    tty.setraw(writer)
    return reader, writer


def read_all(reader):
    os.set_blocking(reader, False)
    with open(reader, "rb", closefd=False) as file:
        return file.read() or b""


@pytest.mark.parametrize("ends", [os.pipe, socket_ends, terminal_ends])
def test_every_line_is_written_or_counted(ends, monkeypatch, caplog):
    monkeypatch.setattr(stalled_reader, "PATIENCE_SECONDS", 0.05)
    caplog.set_level(logging.WARNING, "jobrunner")
    reader, descriptor = ends()
    line = b"x" * 299 + b"\n"
    with ExitStack() as stack:
        stack.callback(os.close, reader)
        writer = PatientWriter(stack.enter_context(io.FileIO(descriptor, "w")), "stderr")
        stack.callback(writer.close)
        for _ in range(LINES):
            assert writer.write(line) == len(line)
        received = bytearray()
        eventually(lambda: received.extend(read_all(reader)) or said(caplog, "output_discarded"))
        writer.write(b"last\n")
        eventually(lambda: received.extend(read_all(reader)) or received.endswith(b"\nlast\n"))
        writer.report()
    assert received.count(line) + sum(each["lines"] for each in said(caplog, "output_discarded")) == LINES


DETACHING = """
import os
from jobrunner.cli.run.stdout import managed_output

with managed_output():
    if os.fork() == 0:
        os.closerange(3, 64)
        files = [open("data", "ab") for _ in range(16)]
        print("from the child", flush=True)
        os._exit(0)
    os.wait()
"""


@pytest.mark.slow
def test_forked_child_that_closes_its_descriptors_prints_into_no_other_file(tmp_path):
    ended = subprocess.run([sys.executable, "-c", DETACHING], cwd=tmp_path, capture_output=True, check=True)
    assert (tmp_path / "data").read_bytes() == b""
    assert ended.stdout == b"from the child\n"


@pytest.fixture
def project(conn, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    make_kind(conn, "chat", max_attempts=1)
    return tmp_path / "chatty.py"


@pytest.mark.slow
@pytest.mark.parametrize("options", [(), ("--processes", "2")], ids=["alone", "supervised"])
def test_jobs_are_recorded_while_nobody_reads_the_log(conn, dsn, project, options):
    project.write_text(CHATTY)
    reader, writer = os.pipe()
    with ExitStack() as stack:
        stack.callback(os.close, reader)
        environ = {**os.environ, "JOBRUNNER_DSN": dsn}
        process = subprocess.Popen([COMMAND, *OPTIONS, *options], stdout=writer, stderr=writer, env=environ)
        stack.enter_context(process)
        stack.callback(process.kill)
        os.close(writer)
        for done in (200, 400):
            for _ in range(200):
                enqueue(conn, "chat")
            eventually(lambda: statuses(conn) == {"done": done})  # noqa: B023
            if done == 200:
                log = bytearray()
                eventually(lambda: log.extend(read_all(reader)) or re.search(rb"output_discarded.* lines=\d+", log))  # noqa: B023
        process.terminate()
        assert process.wait(60) == 0


@pytest.mark.slow
@pytest.mark.parametrize("options", [(), ("--processes", "1")], ids=["alone", "supervised"])
def test_sigterm_ends_a_runner_whose_log_handler_blocks(conn, dsn, project, options):
    project.write_text(CHATTY + BLOCKING + "stalls.STALL_SECONDS = 1")
    enqueue(conn, "chat")
    with jobrunner(dsn, *OPTIONS, *options, "--grace", "1h") as command:
        eventually(lambda: value(conn, "select count(stalled_since) from mdm.aa_job_known_runner"))
        eventually(lambda: command.events("claims_stopped"))
        command.signal(TERM)
        assert command.end() == 5
