"""What the commands share: options and their parsers. `jobrunner --help` imports this, so it needs no driver."""

import re
from typing import Annotated, Final
from uuid import UUID

import typer

from jobrunner import __version__
from jobrunner.errors import UsageError
from jobrunner.util.durations import parse_duration

ID_MAX: Final = 2**63 - 1
DATABASE_VARIABLE: Final = "JOBRUNNER_DATABASE"

Modules = Annotated[
    list[str] | None,
    typer.Option(
        metavar="MODULES",
        help="Modules that define `jobs = Jobs()` or a HANDLERS dict. Comma-separated or repeated.",
        envvar="JOBRUNNER_HANDLERS",
    ),
]
Dsn = Annotated[
    str | None,
    typer.Option(
        "--dsn",
        metavar="DSN",
        help="Connection string. Default: JOBRUNNER_DSN, then the PG* variables.",
        allow_from_autoenv=False,
    ),
]
DsnFrom = Annotated[
    str | None,
    typer.Option(
        metavar="MODULE:FUNCTION",
        help="Call this function for each connection's DSN. Default: JOBRUNNER_DSN_FROM, which beats JOBRUNNER_DSN.",
        allow_from_autoenv=False,
    ),
]
Databases = Annotated[
    list[str] | None,
    typer.Option(
        metavar="NAME=DSN",
        help=f"Use this database instead of --dsn. Repeat for several; in {DATABASE_VARIABLE}, write one per line.",
        allow_from_autoenv=False,  # which would split a DSN at its spaces
    ),
]
Pooler = Annotated[bool, typer.Option("--pooler", help="Treat --dsn as a transaction pooler.")]
FailOnDead = Annotated[
    bool, typer.Option("--fail-on-dead", help="With --drain: exit with code 1 if any job was dead-lettered.")
]
AsJson = Annotated[bool, typer.Option("--json", help="Print JSON.")]
KindName = Annotated[str, typer.Argument(help="Job kind, as `jobrunner kinds` lists it.")]
JobId = Annotated[int, typer.Argument(metavar="ID", min=1, max=ID_MAX, help="Job id.")]
JobIds = Annotated[list[int], typer.Argument(metavar="ID...", min=1, max=ID_MAX, help="Job ids.")]
Reason = Annotated[str | None, typer.Option(metavar="TEXT", help="Reason for the audit log.")]
Actor = Annotated[
    str | None,
    typer.Option(metavar="ID", help="Principal id to record in the audit log. Default: the login's principal."),
]
Yes = Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")]


def names(values: list[str] | None, option: str) -> list[str]:
    """Split a,b; raises UsageError for an option without a name in it."""
    found = [name.strip() for value in values or [] for name in value.split(",") if name.strip()]
    if values and not found:
        raise UsageError(f"{option} is empty: leave it out, or give a name")
    return found


def seconds(value: str | float) -> float:
    """Parse an option that takes a duration, or a number of seconds: `typer.Option(parser=seconds)`."""
    try:
        found = float(value)
    except ValueError:
        try:
            found = parse_duration(str(value)).total_seconds()
        except ValueError as error:
            raise typer.BadParameter(str(error)) from None
    if not found >= 0:  # also true for NaN
        raise typer.BadParameter(f"the duration must be zero or more, got {value}")
    return found


def size_in_bytes(value: str) -> int:
    """Parse an option that takes a size. As in Kubernetes, M and MB are powers of 1000, and Mi and MiB of 1024."""
    found = re.fullmatch(r"([0-9]{1,15}(?:\.[0-9]+)?) ?([KMGT])(I?)B?", value.strip().upper())
    size = int(float(found[1]) * (1024 if found[3] else 1000) ** ("KMGT".index(found[2]) + 1)) if found else 0
    if not size:
        raise typer.BadParameter(f"write a positive size with its unit, such as 500MB or 2GiB, not {value!r}")
    return size


def principal(text: str | None) -> UUID | None:
    """Parse the id of a principal; raises UsageError."""
    try:
        return UUID(text) if text is not None else None
    except ValueError:
        raise UsageError(f"{text!r} is not the id of a principal: use a UUID, or leave --actor out") from None


def show_version(wanted: bool) -> None:
    """Print the version and exit."""
    if wanted:
        typer.echo(f"jobrunner {__version__}")
        raise typer.Exit
