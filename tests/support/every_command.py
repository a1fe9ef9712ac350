"""A use of every subcommand, for the tests that run them all against one kind of setup."""

from pathlib import Path
from typing import NamedTuple

from factories.entities import make_type
from factories.jobs import make_job, make_tenant, value
from factories.outbox import make_delivered, make_endpoint
from jobrunner.cli.subcommands import SUBCOMMANDS, load_subcommand
from jobrunner.kinds import HANDLERS
from runnerkit import drain

INSTALLER, PRODUCER, OPERATOR = "installer", "shop", "ops"  # the logins of the installation guide
SERVERS = ("web", "exporter")  # they run until they are stopped
SCHEMA_CHANGES = ("migrate", "uninstall --yes")  # they keep state in their session


class Use(NamedTuple):
    login: str
    command: str
    output: str  # a part of it


def everyday_uses(conn):
    """Yield the other commands. Each has to run before the next is taken, with the current folder on `sys.path`."""
    Path("two.jsonl").write_text("{}\n{}")
    Path("yearly_jobs.py").write_text("import jobrunner\njobs = jobrunner.Jobs()\n@jobs.every('@yearly')\ndef a(): ...")
    Path("one.csv").write_text("code,name\nber,Berlin\n")
    make_type(conn, other=["name"])
    endpoint = make_endpoint(conn, make_tenant(conn, "Acme"))
    [event] = make_delivered(conn, endpoint, 1)
    dead = make_job(conn, "dlq")["id"]
    pending = make_job(conn, "pending")["id"]

    yield Use(OPERATOR, "kinds --register --handlers yearly_jobs", "registered; scheduled")
    yield Use(PRODUCER, "enqueue a --json", "job_id")
    yield Use(PRODUCER, "enqueue a --payloads two.jsonl --json", "job_ids")
    yield Use(INSTALLER, "migrate --check", "up to date")
    yield Use(OPERATOR, "enqueue a --tenant Acme --json", "job_id")
    yield Use(INSTALLER, "import one.csv --tenant Acme --type thing --key code --json", "import_id")
    import_id = value(conn, "select id from mdm.aa_import")
    drain(conn.info.dsn, {"bulk_import": HANDLERS["bulk_import"]})
    yield Use(INSTALLER, "imports list", "one.csv")
    yield Use(INSTALLER, f"imports show {import_id}", "one.csv")
    yield Use(INSTALLER, f"imports rejects {import_id} rejects.csv", "wrote 0 rows")
    of_operators = {
        "kinds": "reindex",
        "pause a": "a is paused",
        "status": "paused",
        "resume a": "a is open",
        "limit a --max-running 7": "7",
        "cool-downs --json": "[]",
        "signal approved --json": "approved",
        "recover --all --yes --json": "[]",
        "jobs search --key none --json": "[]",
        "top --every 1m": "reindex",
        "doctor": "pooler",
        "jobs list --kind a": "Acme",
        "jobs stop --kind a --tenant Acme --yes": "stopped",
        "jobs cancel --kind a --yes": "stopped",
        "jobs retry --kind a --yes --json": "[]",
        "dlq list": "broken",
        "dlq list --group": "broken",
        f"dlq show {dead}": "broken",
        f"jobs show {dead}": "broken",
        f"explain {dead}": "reason",
        f"dlq replay {dead}": "broken",
        "dlq replay --all --yes": "replayed",
        f"stop {dead} --yes": "stopped",
        f"cancel {pending} --yes": "stopped",
        f"dlq discard {dead} --yes": "discarded",
        "webhooks list": str(endpoint),
        f"webhooks deliveries {endpoint}": "delivered",
        "webhooks dead --json": "[]",
        f"webhooks enable {endpoint}": "enabled",
        f"webhooks replay {endpoint} --yes": "0 deliveries replayed",
        f"webhooks resend {endpoint} --event {event} --yes": "1 delivery will be sent again",
    }
    for command, output in of_operators.items():
        yield Use(OPERATOR, command, output)


def left_out(commands):
    """Return the subcommands that take a DSN, and that none of these command lines uses."""
    parsers = {}
    for name in SUBCOMMANDS:
        parser = load_subcommand(name)
        inner = getattr(parser, "commands", {})
        parsers |= {f"{name} {word}": each for word, each in inner.items()} or {name: parser}
    connecting = [name for name, parser in parsers.items() if any("--dsn" in each.opts for each in parser.params)]
    return [name for name in connecting if not any(f"{command} ".startswith(f"{name} ") for command in commands)]
