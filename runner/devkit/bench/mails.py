"""The scenario mail: a newsletter through a provider at a distance, beside clients that have no queue."""

import json
import ssl
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from pathlib import Path
from time import monotonic, sleep
from typing import Final, NamedTuple

from hosting import delay_proxy
from kit import Bench
from machine import precise_seconds
from mail_server import ACCEPT_SECONDS, mail_server
from paces import connect
from queues import DRIVERS, NODEMAILER, interpreter, is_usable
from tables import number_of, settle, wait_until
from tls import make_certificate

WORKERS: Final = (4, 16)
DATABASE_ROUND_TRIP_SECONDS: Final = 0.001
TEXT: Final = "Dear reader, here is what has happened in May.\n" * 40
LIMIT: Final = "smtplib on kept connections"
OURS: Final = "jobrunner"
LIST_RECIPIENTS: Final = 100
LIST_JOBS: Final = 100  # at least. With more lists than workers, they give way to each other
LIMIT_SETTINGS: Final = ("max_running", "max_running_per_tenant")
NEWSLETTER: Final = """
    select count(mdm.enqueue_email(t.id, jsonb_build_object(
      'to', jsonb_build_array(n || '@example.org'), 'subject', 'News', 'text', %s::text,
      'unsubscribe_url', 'https://example.org/unsubscribe/' || n)))
    from mdm.aa_tenant t, generate_series(1, %s) n
"""
LISTS: Final = """
    select count(mdm.send_email(
      t.id, array(select format('%%s.%%s@example.org', n, r) from generate_series(1, %s) r), 'News', %s))
    from mdm.aa_tenant t, generate_series(1, %s) n
"""

# Starts a process that sends mail, given its number of workers and its environment.
Sender = Callable[[int, Mapping[str, str]], AbstractContextManager["subprocess.Popen[bytes]"]]


class Sent(NamedTuple):
    """What one run has shown."""

    per_second: float
    logins_per_mail: float
    cpu_ms_per_mail: float


def mail(bench: Bench) -> None:
    """Let each sender take its turn, with few workers and with many.

    With few, runners also work under limits, and on mails that each have a long list of recipients.
    """
    seconds = 60 * (bench.options.minutes or (0.02 if bench.quick else 0.2))
    folder = bench.server.base / "mail"
    _make_certificates(folder)
    senders: dict[str, Sender] = {LIMIT: partial(_client, bench, [sys.executable, str(DRIVERS / "bare_smtplib.py")])}
    if is_usable(bench, NODEMAILER):
        senders[NODEMAILER.name] = partial(_client, bench, [interpreter(NODEMAILER), str(DRIVERS / NODEMAILER.driver)])
    variants: dict[str, Sender] = {}
    for commit in (*bench.options.against, ""):
        runner = partial(_runner, bench, commit, seconds)
        senders[commit or OURS] = runner
        for setting in LIMIT_SETTINGS:
            variants[f"{commit or OURS} under {setting}"] = partial(runner, limit_setting=setting)
        variants[f"{commit or OURS} with lists of {LIST_RECIPIENTS}"] = partial(runner, has_lists=True)
    for workers in WORKERS:
        chosen = senders | variants if workers == min(WORKERS) else senders
        turns = {name: partial(_measure, sender, workers, seconds, folder) for name, sender in chosen.items()}
        results = bench.alternate(turns)
        rates = {name: [run.per_second for run in runs] for name, runs in results.items()}
        for name, runs in results.items():
            measure = f"{workers} workers, {name}"
            bench.report("mail", measure, rates[name], "mails/s", None if name == LIMIT else rates[LIMIT], LIMIT)
            bench.report("mail", f"{measure}: logins", [run.logins_per_mail for run in runs], "per mail")
            bench.report("mail", f"{measure}: the sender's CPU", [run.cpu_ms_per_mail for run in runs], "ms/mail")


def _make_certificates(folder: Path) -> None:
    """Add the server's certificate to a copy of the system's authorities, which clients load as for any provider."""
    system = ssl.get_default_verify_paths().cafile
    if system is None:
        raise SystemExit("bench: mail needs the system's certificate authorities: install ca-certificates")
    folder.mkdir(exist_ok=True)
    certificate, _ = make_certificate(folder)
    (folder / "authorities.pem").write_bytes(Path(system).read_bytes() + certificate.read_bytes())


def _measure(sender: Sender, workers: int, seconds: float, folder: Path) -> Sent:
    """Leave out the process's start, until there has been one mail for each worker."""
    with mail_server(folder / "server.pem", folder / "key.pem") as server:
        smtp = {
            "HOST": "localhost",
            "PORT": server.port,
            "FROM": "news@example.org",
            "USER": "bench",
            "PASSWORD": "bench",
        }
        environ = {f"JOBRUNNER_SMTP_{name}": str(value) for name, value in smtp.items()} | {
            "SSL_CERT_FILE": str(folder / "authorities.pem"),
            "NODE_EXTRA_CA_CERTS": str(folder / "server.pem"),
            "BENCH_TEXT": TEXT,
        }
        with sender(workers, environ) as process:
            wait_until(lambda: len(server.mails) >= workers, 60, "the first mails")
            began = monotonic()
            cpu_before = precise_seconds(process.pid)
            sleep(seconds)
            # Workers may keep in step, so count whole rounds.
            mails = len(server.mails) // workers * workers
            wait_until(lambda: len(server.mails) >= mails + workers, 60, "the last mails")
            cpu_seconds = precise_seconds(process.pid) - cpu_before
            ended = monotonic()
    logins = sum(began < at <= ended for at in server.logins)
    return Sent(mails / (ended - began), logins / mails, 1000 * cpu_seconds / mails)


def _client(
    bench: Bench, command: list[str], workers: int, environ: Mapping[str, str]
) -> AbstractContextManager[subprocess.Popen[bytes]]:
    return bench.process([*command, str(workers)], environ)


@contextmanager
def _runner(
    bench: Bench,
    commit: str,
    seconds: float,
    workers: int,
    environ: Mapping[str, str],
    *,
    limit_setting: str | None = None,
    has_lists: bool = False,
) -> Iterator[subprocess.Popen[bytes]]:
    """Start a runner on more mails than the server could accept in the time. A limit equals its workers."""
    with bench.database(commit) as dsn, connect(dsn) as conn, delay_proxy(bench, DATABASE_ROUND_TRIP_SECONDS) as proxy:
        conn.execute("select mdm.create_tenant(gen_random_uuid(), 'Acme')")
        if limit_setting:
            conn.execute("select mdm.set_job_kind('email_send', %s)", [json.dumps({limit_setting: workers})])
        mails = workers * (int(seconds / ACCEPT_SECONDS) + 5)
        if has_lists:
            conn.execute(LISTS, (LIST_RECIPIENTS, TEXT, LIST_JOBS + mails // LIST_RECIPIENTS))
        else:
            conn.execute(NEWSLETTER, (TEXT, mails))
        settle(conn)
        distant = proxy.dsn(conn.info.dbname)
        with bench.runner(
            distant, f"--concurrency={workers}", kinds="email_send", environ=environ, commit=commit
        ) as runner:
            yield runner
        if number_of(conn, "select count(*) from mdm.aa_email_log where status <> 'sent'"):
            raise SystemExit("bench: a mail has failed")
