"""The platforms that `jobrunner migrate --plan` can adapt, each on a server of its own."""

from contextlib import contextmanager
from dataclasses import dataclass, replace
from hashlib import md5
from pathlib import Path
from uuid import UUID

import psycopg
from psycopg.conninfo import make_conninfo

from devkit.devserver import Server
from servers.cluster import running_server

FOLDER = Path(__file__).parent
NORD = UUID(md5(b"Nord").hexdigest())
WITHOUT_QUEUE = "drop table mdm.aa_job cascade"


@dataclass(frozen=True)
class Shape:
    """How a platform is built, and how its application logs in."""

    files: tuple[str, ...]  # the first also names the file of its writes
    then: str = ""
    owner: str = "platform"
    app: str = "platform_app"
    settings: str = f"-c app.tenant_id={NORD}"


SHAPES = frozendict(
    policy=Shape(
        ("policy_platform.sql",),
        owner="plat_owner",
        app="plat_app",
        settings="-c app.tenant_id=aaaaaaaa-0000-0000-0000-000000000001"
        " -c app.principal_id=aaaaaaaa-1111-0000-0000-000000000001",
    ),
    young=Shape(("young.sql",)),
    without_queue=Shape(("schema.sql", "rows.sql"), WITHOUT_QUEUE),
    fitting=Shape(("schema.sql", "rows.sql", "fitting.sql")),
)


@dataclass(frozen=True)
class Database:
    """One database of a platform."""

    shape: Shape
    server: Server
    superuser_dsn: str

    def dsn(self, login):
        return make_conninfo(self.superuser_dsn, user=login)

    def connect(self, login=None):
        """Connect as the superuser, unless a login is given. The application gets its settings."""
        options = self.shape.settings if login == self.shape.app else ""
        return psycopg.connect(self.superuser_dsn, user=login, options=options, autocommit=True)

    def execute(self, login, *texts):
        with self.connect(login) as conn:
            for text in texts:
                conn.execute(text.encode())

    def copy(self, name, template=None):
        """Copy the database, or else a template, on the same server. The tables keep their OIDs."""
        with self.connect() as conn:
            conn.execute(f"create database {name} template {template or conn.info.dbname} owner {self.shape.owner}")
        return replace(self, superuser_dsn=make_conninfo(self.superuser_dsn, dbname=name))


@contextmanager
def unplanned_platform(name, *more_files):
    """Yield a platform as it is before its file is written. With quirks.sql, its sessions are not in UTC."""
    shape = SHAPES[name]
    with running_server() as server:
        database = Database(shape, server, server.dsn())
        database.execute(
            None,
            f"""create role {shape.owner} login;
            create role {shape.app} login;
            create role installer login createrole in role {shape.owner};
            alter database mdm owner to {shape.owner};
            alter role {shape.app} set search_path = mdm, public;
            alter role all set timezone = '{"Europe/Berlin" if "quirks.sql" in more_files else "UTC"}'""",
        )
        schema = [] if name == "policy" else ["create schema mdm"]
        database.execute(shape.owner, *schema, *map(text_of, shape.files), shape.then, *map(text_of, more_files))
        yield database


def text_of(name):
    return (FOLDER / name).read_text(encoding="utf-8")
