"""Runs a page of the documentation: its blocks, top to bottom, against one database and in one directory.

How a block is read:
- ```console: lines after `mdm=#` (or `mdm=>`) go to psql, one session a page; lines after `$` go to bash. What stands
  below a command is its output and has to come out; a command without output below it only has to succeed.
- ```sql goes to the same psql session. ```python is run as a program, or, when its first line is `# name.py`, saved
  under that name for what follows (`# name.py, at the end`: added to it). ```text after ```python is what the program
  prints. ```typescript is saved under the name in its first line, `// name.ts`.
- A command that ends with & runs until the page ends.
- A block below `<!-- with pg_cron -->` is left to tests that have pg_cron, such as test_overview.py.
- `export` is not run, except in the guides of the built-in jobs: see docservices.py.
- Everything else is not run.

Blocks run as a member of mdm_producer, until a line such as `<!-- as mdm_admin -->` names other roles or the installer.
Runners always get mdm_worker alone, and `jobrunner kinds --register` mdm_admin, unless the block is the installer's.
`jobrunner migrate --handlers` always runs as the installer.

Two outputs are equal when they are after `normalised`: what differs from run to run (times, uuids, lease numbers,
seconds) and the width of columns is evened out. A line `...` stands for any lines, `...` within a line for any words.
"""

import os
import re
import subprocess
import sys
import threading
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from psycopg.conninfo import conninfo_to_dict

from doclogins import INSTALLER, Logins, ReaderLogins, as_login
from servers.cluster import ROOT

FENCE: Final = re.compile(r"^```(\S*)\s*$")
PSQL_PROMPT: Final = re.compile(r"^mdm[=\-('\"*]+[#>] ?(.*)$")
SHELL_PROMPT: Final = re.compile(r"^\$ (.*)$")
FILE_NAME: Final = re.compile(r"^# ([\w/]+\.py)(, at the end)?$")
ROLES: Final = re.compile(r"^<!-- as (.+) -->$")
WITH_CRON: Final = "<!-- with pg_cron -->"
PRODUCER: Final = ("mdm_producer",)
ROLES_OF_COMMANDS: Final = (
    (re.compile(r"^(\w+=\S+ )*jobrunner --"), ("mdm_worker",)),
    (re.compile(r"^jobrunner kinds --register"), ("mdm_admin",)),
    (re.compile(r"^jobrunner migrate --handlers"), (INSTALLER,)),
)
END: Final = "-- end of output --"
SECONDS: Final = 120

# Commands about the checkout or the machine: bin/ is tested by itself, the rest is another program's.
NOT_RUN: Final = re.compile(
    r"^([A-Z_]+=\S+ )*(bin/|\.ci/|git |cd |pip |python3? -m (venv|pip)|createdb |sudo |systemctl |export |kill )"
)

VARYING: Final = (
    (re.compile(r"\d{4}-\d\d-\d\d[ T]\d\d:\d\d:\d\d(\.\d+)?([+-]\d\d(:?\d\d)?|Z)?"), "<time>"),
    (re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}"), "<uuid>"),
    (re.compile(r"\b\d\d:\d\d:\d\d(\.\d+)?\b"), "<interval>"),
    (re.compile(r"\b\d{12,17}\b"), "<lease>"),
    (re.compile(r"\b\d+(\.\d+)? ?(s|seconds|ms)\b"), "<seconds>"),
    (re.compile(r"\b[\w.-]+/\d+/(<uuid>|\d+)"), "<worker>"),
    (re.compile(r"-{3,}"), "---"),
    (re.compile(r"\s+"), " "),
)


@dataclass(frozen=True, slots=True)
class Block:
    """A fenced block of a page."""

    language: str
    line: int
    lines: tuple[str, ...]
    roles: tuple[str, ...]
    needs_cron: bool

    @property
    def text(self) -> str:
        return "".join(f"{line}\n" for line in self.lines)


@dataclass(frozen=True, slots=True)
class Command:
    """One command of a console block and the output that the page shows for it."""

    tool: str  # psql or bash
    text: str
    line: int
    output: tuple[str, ...]


def pages() -> list[Path]:
    """Every page that a reader may open."""
    return [ROOT / "README.md", ROOT / "CONTRIBUTING.md", ROOT / "CHANGELOG.md", *sorted((ROOT / "docs").rglob("*.md"))]


def blocks(path: Path) -> list[Block]:
    """Return the fenced blocks of a page; an open fence at its end is an error."""
    found = []
    language: str | None = None
    start = 0
    roles: tuple[str, ...] = PRODUCER
    body: list[str] = []
    lines = path.read_text(encoding="utf-8").splitlines()
    for number, line in enumerate(lines, 1):
        fence = FENCE.match(line)
        if language is None and fence:
            language, start, body = fence[1], number + 1, []
        elif language is not None and fence and not fence[1]:
            found.append(Block(language, start, tuple(body), roles, needs_cron=lines[start - 3] == WITH_CRON))
            language = None
        elif language is not None:
            body.append(line)
        elif named := ROLES.match(line):
            roles = tuple(named[1].split(", "))
    assert language is None, f"{path}:{start}: the block has no end"
    return found


def sql_blocks(page: str, heading: str) -> list[str]:
    """The SQL examples between a page's heading and its next one."""
    section = (ROOT / page).read_text(encoding="utf-8").split(f"# {heading}\n")[1].split("\n#")[0]
    return re.findall(r"```sql\n(.*?)```", section, re.DOTALL)


def commands(block: Block) -> Iterator[Command]:
    """Split a console block into its commands, each with the lines of output below it."""
    tool, text, line = "", "", 0
    output: list[str] = []
    for number, row in enumerate(block.lines, block.line):
        psql, shell = PSQL_PROMPT.match(row), SHELL_PROMPT.match(row)
        if psql and not row.startswith("mdm="):
            text += "\n" + psql[1]
        elif tool == "bash" and text.endswith("\\") and not output:
            text += "\n" + row
        elif psql or shell:
            if tool:
                yield Command(tool, text, line, tuple(output))
            tool, line, output = ("psql" if psql else "bash"), number, []
            text = psql[1] if psql else shell[1] if shell else ""
        else:
            output.append(row)
    if tool:
        yield Command(tool, text, line, tuple(output))


def normalised(lines: tuple[str, ...]) -> list[str]:
    """Return the lines without what varies, without empty ones."""
    result = []
    for line in lines:
        for pattern, name in VARYING:
            line = pattern.sub(name, line)
        result.append(line.strip())
    return [line for line in result if line]


def matches(shown: list[str], real: list[str]) -> bool:
    """Compare normalised outputs; `...` in the page stands for any lines, within a line for any words."""
    pattern = "".join(
        r"(?:.*\n)*" if line == "..." else re.escape(line).replace(r"\.\.\.", ".*") + r"\n" for line in shown
    )
    return re.fullmatch(pattern, "".join(f"{line}\n" for line in real)) is not None


class Psql:
    """One psql session that answers command by command."""

    def __init__(self, environ: Mapping[str, str], cwd: Path) -> None:
        # as on a terminal: errors without file and line, in the order of the rest
        self._process = subprocess.Popen(
            ["psql", "-X", "-v", "SHOW_CONTEXT=never"],
            env=dict(environ),
            cwd=cwd,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            encoding="utf-8",
        )

    def run(self, text: str) -> tuple[str, ...]:
        """Send a command, return the lines that it prints; a command that hangs ends the session."""
        assert self._process.stdin
        assert self._process.stdout
        limit = threading.Timer(SECONDS, self._process.kill)
        limit.start()
        try:
            self._process.stdin.write(f"{text}\n\\echo {END}\n")
            self._process.stdin.flush()
            output: list[str] = []
            for line in self._process.stdout:
                if line.rstrip("\n").endswith(END):
                    return tuple(output)
                output.append(line.rstrip("\n"))
        finally:
            limit.cancel()
        raise AssertionError(f"psql ended at: {text}\n" + "\n".join(output))

    def close(self) -> None:
        assert self._process.stdin
        assert self._process.stdout
        self._process.stdin.close()
        self._process.wait(SECONDS)
        self._process.stdout.close()


class Session:
    """Runs the blocks of one page."""

    def __init__(self, logins: Logins | ReaderLogins, psql_dir: Path, cwd: Path, **variables: str) -> None:
        self._variables = variables
        self._logins = logins
        self._psql_dir = psql_dir
        self._psql_login = INSTALLER
        self._cwd = cwd
        self._printed: tuple[str, ...] = ()
        self._servers: list[subprocess.Popen[bytes]] = []
        self._psql = Psql(self._environ((INSTALLER,)), cwd)

    def close(self) -> None:
        """End what the page has started."""
        for server in self._servers:
            server.terminate()
            server.wait(SECONDS)
        self._psql.close()

    def run(self, block: Block) -> None:
        match block.language:
            case "console":
                for command in commands(block):
                    self._command(command, block.roles)
            case "sql":
                self._check(block.line, block.text, self._sql(block.text, block.roles), ())
            case "python" if block.lines and (name := FILE_NAME.match(block.lines[0])):
                with (self._cwd / name[1]).open("a" if name[2] else "w", encoding="utf-8") as file:
                    file.write(block.text)
            case "typescript":
                (self._cwd / block.lines[0].removeprefix("// ")).write_text(block.text, encoding="utf-8")
            case "python":
                self._printed = self._program([sys.executable, "-"], block.text, block.line, block.roles)
            case "text" if self._printed:
                self._check(block.line, "the program above", self._printed, block.lines)
                self._printed = ()

    def export(self, **variables: str) -> None:
        """Set environment variables for the commands that follow."""
        self._variables |= variables

    def _environ(self, roles: tuple[str, ...]) -> dict[str, str]:
        return environment(as_login(self._logins.uri, self._logins.name(roles)), self._psql_dir) | self._variables

    def _sql(self, text: str, roles: tuple[str, ...]) -> tuple[str, ...]:
        self._logins.create_grantees(text)
        login = self._logins.name(roles)
        if login != self._psql_login:
            self._psql.run(f"\\connect - {login}")  # psql exits if this fails, and keeps its variables otherwise
            self._psql_login = login
        return self._psql.run(text)

    def _command(self, command: Command, roles: tuple[str, ...]) -> None:
        if roles != (INSTALLER,):
            roles = next((needed for pattern, needed in ROLES_OF_COMMANDS if pattern.match(command.text)), roles)
        if command.tool == "psql":
            real = self._sql(command.text, roles)
        elif NOT_RUN.match(command.text):
            program = next(word for word in command.text.split() if "=" not in word)
            assert not program.startswith("bin/") or os.access(ROOT / program, os.X_OK), (
                f"line {command.line}: {program}"
            )
            return
        elif command.text.endswith(" &"):
            log = subprocess.DEVNULL
            argv = ["bash", "-c", f"exec env {command.text[:-2]}"]
            self._servers.append(
                subprocess.Popen(argv, env=self._environ(roles), cwd=self._cwd, stdout=log, stderr=log)
            )
            return
        else:
            expect_failure = any(line.startswith(("error:", "Error:", "jobrunner:")) for line in command.output)
            real = self._program(["bash", "-c", command.text], None, command.line, roles, check=not expect_failure)
        self._check(command.line, command.text, real, command.output)

    def _program(
        self, argv: list[str], text: str | None, line: int, roles: tuple[str, ...], check: bool = True
    ) -> tuple[str, ...]:
        done = subprocess.run(
            argv,
            input=text or "",
            env=self._environ(roles),
            cwd=self._cwd,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            encoding="utf-8",
            timeout=SECONDS,
        )
        assert done.returncode == 0 or not check, f"line {line} ended with {done.returncode}:\n{done.stdout}"
        return tuple(done.stdout.splitlines())

    def _check(self, line: int, text: str, real: tuple[str, ...], shown: tuple[str, ...]) -> None:
        wanted = normalised(shown)
        if not wanted:
            errors = [row for row in real if row.startswith(("ERROR:", "FATAL:", "invalid command"))]
            assert not errors, f"line {line}: {text}\n" + "\n".join(real)
            return
        got = normalised(real)
        assert matches(wanted, got), (
            f"line {line}: {text}\n-- the page shows\n" + "\n".join(shown) + "\n-- it prints\n" + "\n".join(real)
        )


def environment(url: str, psql_dir: Path) -> dict[str, str]:
    """Return the environment of a page: the database in JOBRUNNER_DSN and PG*, our programs and psql on the path."""
    dsn = {key: str(value) for key, value in conninfo_to_dict(url).items()}
    keep = {name: os.environ[name] for name in ("HOME", "TMPDIR", "GLIBC_TUNABLES") if name in os.environ}
    return {
        **keep,
        "PATH": f"{Path(sys.executable).parent}:{psql_dir}:/usr/local/bin:/usr/bin:/bin",
        "LC_ALL": "C.UTF-8",
        "TERM": "dumb",
        "JOBRUNNER_DSN": url,
        "PGHOST": dsn["host"],
        "PGPORT": dsn["port"],
        "PGUSER": dsn["user"],
        "PGDATABASE": dsn["dbname"],
    }


def quoted_links(*search: str) -> set[str]:
    """Return the links to the manual that `git grep` finds with these commits and paths."""
    grep = ["git", "grep", "-IohE", r"docs/[a-z/-]+\.md(#[a-z0-9_-]+)?", *search]
    return set(subprocess.run(grep, cwd=ROOT, capture_output=True, text=True, check=True).stdout.split())
