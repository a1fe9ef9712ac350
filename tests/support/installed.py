"""What is installed in a database, as pg_dump tells it, and the way in by psql alone."""

import os
import re
import subprocess
from itertools import groupby
from pathlib import Path

import psycopg
from psycopg.conninfo import make_conninfo

from devkit.devserver import Server
from servers.cluster import ROOT, missing


def program(server: Server, name: str) -> Path:
    """A client program of the server under test."""
    path = server.bin / name
    if not path.exists():
        missing(name, f"{server.bin} has no {name}")
    return path


def dump(server: Server, dsn: str, *, seed: bool = True) -> str:
    """The structure of schema mdm with owners and privileges, and the seed, as pg_dump tells it."""
    flags = ["--schema=mdm", "--exclude-table=mdm.*yoyo*"]
    parts = [[*flags, "--schema-only"], ["--data-only", "--table=mdm.aa_job_kind", "--table=mdm.aa_principal"]]
    texts = [
        subprocess.run(
            [program(server, "pg_dump"), "-d", dsn, *part], check=True, capture_output=True, text=True
        ).stdout
        for part in (parts if seed else parts[:1])
    ]
    # the lines that pg_dump brackets a dump with carry a random word, the principal `unknown` a random id
    lines = [line for text in texts for line in text.splitlines() if "restrict " not in line]
    # grants are dumped in the order in which they were given
    runs = groupby(lines, key=lambda line: line.startswith("GRANT "))
    lines = [line for are_grants, run in runs for line in (sorted(run) if are_grants else run)]
    return re.sub(r"\b[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}\b", "<uuid>", "\n".join(lines))


def dump_of_copy(server: Server, dsn: str) -> str:
    """The structure without parentheses, because loading a dump regroups some expressions."""
    return re.sub("[()]", "", dump(server, dsn, seed=False))


def try_install(server: Server, dsn: str, name: str = "install.sql", *options: str) -> tuple[int, str]:
    """What a DBA does with psql alone: its exit code and its errors."""
    done = subprocess.run(
        [program(server, "psql"), "-X", "-q", "-v", "ON_ERROR_STOP=1", *options, "-d", dsn, "-f", ROOT / "sql" / name],
        capture_output=True,
        text=True,
        env={**os.environ, "PGOPTIONS": "-c client_min_messages=warning"},
        cwd="/",
        check=False,
    )
    return done.returncode, done.stderr


def install(server: Server, dsn: str, name: str = "install.sql", *options: str) -> None:
    """The same, with success and nothing said."""
    result = try_install(server, dsn, name, *options)
    assert result == (0, ""), result[1]


def notices_of(conn: psycopg.Connection) -> list[str]:
    """Return a list that collects the connection's notices and warnings from now on."""
    said: list[str] = []
    conn.add_notice_handler(lambda notice: said.append(notice.message_primary or ""))
    return said


def hand_to_plain_owner(dsn: str, login: str = "Shop Owner", attributes: str = "") -> str:
    """Give the database to a login that is no superuser, and return its DSN. The default name needs quoting."""
    with psycopg.connect(dsn, autocommit=True) as conn:
        if conn.execute("select 1 from pg_roles where rolname = %s", (login,)).fetchone() is None:
            conn.execute(f'create role "{login}" login {attributes}'.encode())
        conn.execute(f'alter database {conn.info.dbname} owner to "{login}"'.encode())
    return make_conninfo(dsn, user=login)


def bind_to_tenant(conn: psycopg.Connection, login: str, tenant_id: object) -> None:
    """Restrict a login to a tenant."""
    conn.execute(
        """with principal as (insert into mdm.aa_principal (name, role_name) values (%s, %s) returning id)
           insert into mdm.aa_principal_tenant select id, %s from principal""",
        (login, login, tenant_id),
    )
