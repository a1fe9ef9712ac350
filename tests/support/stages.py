"""Runs supervisors with the handlers of `handlers.supervised`."""

import re
from contextlib import ExitStack
from pathlib import Path

from factories.jobs import Connection, job
from runnerkit import Command, eventually, jobrunner


class Stage:
    """Starts commands, and reads what their handlers have noted."""

    def __init__(self, dsn: str, marks: Path, stack: ExitStack) -> None:
        self.marks = marks
        self.commands: list[Command] = []
        self._dsn = dsn
        self._stack = stack

    def start(self, options: str, **databases: str) -> Command:
        arguments = ["--handlers", "handlers.supervised", "--kinds", "act,timed", *options.split()]
        arguments += [f"--database={name}={dsn}" for name, dsn in databases.items()]
        self.commands.append(self._stack.enter_context(jobrunner(self._dsn, *arguments, MARKS=str(self.marks))))
        return self.commands[-1]

    def runs(self) -> list[list[str]]:
        return [line.split() for line in (self.marks / "runs").read_text().splitlines()]

    def pid_of(self, job_id: int) -> int:
        """Wait until the job has started, and return the process of its first run."""
        return int(eventually(lambda: [pid for each, pid, _ in self.runs() if each == str(job_id)])[0])

    def open(self, name: str = "go") -> None:
        (self.marks / name).touch()


def port_of(command: Command) -> int:
    return int(eventually(lambda: re.search(r"metrics_served.*port\W+(\d+)", command.log))[1])


def state(conn: Connection, job_id: int) -> tuple[str, int]:
    row = job(conn, job_id)
    return row["status"], row["attempts"]
