"""The everyday tools of a schema's owner: its grant, its dump and its schema diff."""

import subprocess
import warnings
from contextlib import contextmanager

import psycopg
import sqlalchemy
from alembic.autogenerate import compare_metadata
from alembic.config import Config
from alembic.runtime.environment import EnvironmentContext
from psycopg import sql

from docpages import blocks
from servers.cluster import ROOT


def grant_on_all_tables(owner_dsn, role):
    with psycopg.connect(owner_dsn) as conn:
        for objects in "tables", "sequences":
            grant = sql.SQL("grant all on all {} in schema mdm to {}")
            conn.execute(grant.format(sql.SQL(objects), sql.Identifier(role)))


def dump_schema(pg_bin, dsn):
    """Return the schema's dump, without the lines that differ from run to run."""
    done = subprocess.run([pg_bin / "pg_dump", "--schema-only", "-d", dsn], capture_output=True, encoding="utf-8")
    assert done.returncode == 0, done.stderr
    return "\n".join(line for line in done.stdout.splitlines() if not line.startswith("\\"))


@contextmanager
def reflecting(dsn):
    engine = sqlalchemy.create_engine(
        "postgresql+psycopg://", creator=lambda: psycopg.connect(dsn), poolclass=sqlalchemy.NullPool
    )
    with engine.connect() as connection, warnings.catch_warnings():
        warnings.filterwarnings("ignore", "Did not recognize type")  # such as name
        yield connection


def reflect(dsn, only=None):
    """Return models of the tables in schema mdm as they are now, or of `only` those."""
    metadata = sqlalchemy.MetaData()
    with reflecting(dsn) as connection:
        metadata.reflect(connection, schema="mdm", only=only, resolve_fks=False)
    return metadata


def proposed_changes(dsn, metadata):
    """Return what Alembic's autogenerate proposes, with the manual's filter."""
    [block] = [each for each in blocks(ROOT / "docs/operate/copies.md") if each.lines[0] == "# diff_filter.py"]
    module = {}
    exec(block.text, module)
    with reflecting(dsn) as connection, EnvironmentContext(Config(), None) as environment:
        environment.configure(connection, include_schemas=True, include_name=module["without_jobs"](metadata))
        return compare_metadata(environment.get_context(), metadata)
