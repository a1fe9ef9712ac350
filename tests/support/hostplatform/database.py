"""The platform's database, on a server that asks for passwords, with the servers that its jobs talk to."""

import json
import re
import signal
import subprocess
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

import psycopg
from psycopg import sql
from psycopg.conninfo import make_conninfo

from devkit.demo.clamd import MARKER
from devkit.demo.hooks import SECRET, Hooks, hooks
from devkit.demo.postbox import Postbox, postbox
from doclogins import INSTALLER, as_login
from docpages import Session, environment
from factories.attachments import running_clamd
from factories.jobs import Connection, rows, value, violations
from jobrunner.kinds import HANDLERS
from runnerkit import jobrunner, run
from servers.cluster import PgServer, end_sessions, running_server

NORD = "md5('Nord')::uuid"
PASSWORD = "secret"
# The ended jobs of rows.sql, once they have moved.
DEAD_MAIL = {"job_kind": "email_send", "status": "dlq", "last_error": "mailbox full"}
STOPPED_MAIL = {"job_kind": "email_send", "status": "failed", "last_error": None}
OPERATORS = """
    create role indexer login in role mdm_indexer;
    create role ops login in role mdm_admin, mdm_monitor;
    create role clerk login in role mdm_monitor;
    update mdm.aa_principal set role_name = 'clerk' where name = 'clerk'"""
TABLES = """select oid, relnamespace::regnamespace::text, relname from pg_class
    where relkind = 'r' and relowner::regrole::text ~ '^platform|^mdm_platform$'"""


@dataclass
class Platform:
    """One database of the platform. It also stands in for the logins of a page."""

    server: PgServer
    conn: Connection
    box: Postbox
    consumer: Hooks
    environ: dict[str, str]
    folder: Path

    @property
    def uri(self):
        return self.server.dsn(self.conn.info.dbname)

    def name(self, roles):
        return self.server.user if roles == ("superuser",) else roles[0]

    def create_grantees(self, statements):
        """The platform has all that the guide names."""

    def dsn(self, login):
        return as_login(self.uri, f"{login}:{PASSWORD}")

    def app_dsn(self):
        tenant_id = value(self.conn, f"select {NORD}")
        return make_conninfo(self.dsn("platform_app"), options=f"-c app.tenant_id={tenant_id}")

    def execute(self, dsn, *statements):
        with psycopg.connect(dsn, autocommit=True) as conn:
            for statement in statements:
                conn.execute(statement.encode())

    def load(self, *names, login="platform"):
        texts = (Path(__file__).with_name(name).read_text(encoding="utf-8") for name in names)
        self.execute(self.dsn(login), *texts)

    def set_passwords(self):
        for login in self.column("select rolname from pg_authid where rolcanlogin and rolpassword is null"):
            self.conn.execute(f"alter role {login} password '{PASSWORD}'")

    def add_operators(self):
        self.conn.execute(OPERATORS)
        self.set_passwords()

    def follow(self, blocks):
        """Run blocks of the manual, each as the login that its page names."""
        for block in blocks:
            if block.language == "sql":
                self.psql(self.name(block.roles), block.text)
                self.set_passwords()
            else:
                with closing(Session(self, self.server.server.bin, self.folder, PGPASSWORD=PASSWORD)) as session:
                    session.run(block)

    def psql(self, login, text, *options):
        (self.folder / "block.sql").write_text(text, encoding="utf-8")
        self.shell(f"psql '{self.dsn(login)}' -v ON_ERROR_STOP=1 {' '.join(options)} -f block.sql")

    def shell(self, command):
        """Run a command with the guide's variables, and return its output. It raises CommandError if it fails."""
        variables = {"PLATFORM_DSN": self.dsn("platform"), "INSTALLER_DSN": self.dsn(INSTALLER)}
        environ = environment(self.uri, self.server.server.bin) | variables
        done = subprocess.run(["bash", "-c", command], env=environ, cwd=self.folder, capture_output=True, text=True)
        if done.returncode:
            raise CommandError(done.stderr)
        return done.stdout

    @contextmanager
    def copy(self, name):
        """Copy the database on the same server."""
        end_sessions(self.conn)
        self.conn.execute(f"create database {name} template {self.conn.info.dbname} strategy file_copy")
        with psycopg.connect(self.server.dsn(name), autocommit=True) as conn:
            yield replace(self, conn=conn)

    def drain(self, *kinds):
        environ = self.environ | {"JOBRUNNER_DDL_DSN": self.dsn("indexer")}
        code, _, log = run(self.dsn("runner"), "--kinds", ",".join(kinds or HANDLERS), "--drain", **environ)
        assert code == 0, log
        return log

    @contextmanager
    def running(self, *kinds):
        """Keep a runner at work, and then stop it gracefully."""
        with jobrunner(self.dsn("runner"), "--kinds", ",".join(kinds), **self.environ) as runner:
            yield
            runner.signal(signal.SIGTERM)
            assert runner.end() == 0, runner.log

    def column(self, query):
        return [each for (each,) in self.conn.execute(query)]

    def contents(self):
        """Return the rows of the platform's tables and of the stand-ins, by the table's OID."""
        select = sql.SQL("select to_jsonb(t)::text from {} t order by 1")
        return {oid: self.column(select.format(sql.Identifier(*name))) for oid, *name in self.conn.execute(TABLES)}

    def schema_dump(self):
        """Return the statements of the schema's dump."""
        dump = re.sub(r"(?m)^(--|\\).*", "", self.shell(f"pg_dump --schema-only '{self.uri}'"))
        return {statement.strip() for statement in dump.split(";\n")}

    def subjects(self):
        return sorted(mail["subject"] for mail in self.box.mails)

    def unfinished(self):
        return rows(self.conn, "select job_kind, status, last_error from mdm.aa_job where status <> 'done' order by id")

    def assert_healthy(self):
        broken = violations(self.conn)
        assert broken == {}, broken
        code, out, _ = run(self.dsn("ops"), "doctor", "--json")
        assert code == 0, [each for each in json.loads(out) if each["state"] == "fail"]


class CommandError(Exception):
    """A command has failed. The message is what it printed."""


@contextmanager
def running_platform(folder):
    """Yield the platform before the guide's first step."""
    for name, content in {"good": b"good", "also-good": b"fine", "bad": MARKER}.items():
        (folder / name).write_bytes(content)
    with ExitStack() as stack:
        clamd = stack.enter_context(running_clamd())
        running = stack.enter_context(running_server())
        server = PgServer(running, str(running.socket_dir), running.port, running.superuser)
        conn = stack.enter_context(psycopg.connect(server.dsn("mdm"), autocommit=True))
        (running.data / "pg_hba.conf").write_text(f"local all {server.user} trust\nlocal all all scram-sha-256\n")
        conn.execute("select pg_reload_conf()")
        box, port = stack.enter_context(postbox())
        environ = {
            "JOBRUNNER_SMTP_HOST": "127.0.0.1",
            "JOBRUNNER_SMTP_PORT": str(port),
            "JOBRUNNER_SMTP_FROM": "mdm@example.org",
            "JOBRUNNER_SMTP_TLS": "none",
            "JOBRUNNER_WEBHOOK_ALLOW": "127.0.0.0/8",
            "JOBRUNNER_CLAMD": str(clamd),
            "JOBRUNNER_STORAGE_DIR": str(folder),
        }
        platform = Platform(server, conn, box, stack.enter_context(hooks()), environ, folder)
        conn.execute("""
            create role platform login;
            create role platform_app login;
            create schema mdm authorization platform""")
        platform.set_passwords()
        platform.load("schema.sql", "rows.sql")
        conn.execute(f"""insert into mdm.aa_webhook_endpoint (tenant_id, url, secret)
            values ({NORD}, '{platform.consumer.url()}', '{SECRET}')""")
        yield platform
