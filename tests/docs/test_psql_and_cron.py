"""psql and pg_cron are enough from installing to uninstalling, with ordinary logins and the manual's own statements."""

import re
import shlex
import subprocess
from dataclasses import dataclass
from pathlib import Path

import pytest

from devkit.devserver import Server
from doclogins import INSTALLER, as_login
from docpages import environment
from factories.schedules import YEARLY
from runnerkit import eventually
from servers.cluster import ROOT, server_with_pg_cron

SAME_DATABASE = "operate/retention.md", "Maintenance with pg_cron"
OTHER_DATABASE = "operate/retention.md", "pg_cron in another database"
SQL_JOBS = "write-jobs/programs-and-sql.md", "Jobs in SQL"
SQL_JOB_ENTRY = "write-jobs/programs-and-sql.md", "Run SQL jobs with pg_cron"
RESTORE = "operate/backups.md", "Restore a dump"
REMOVE_ENTRIES = "reference/installation.md", "Remove the pg_cron entries"
WORK_DONE = ["lost|pending", "cleanup_jobs|done", "drop_baskets|done", "report|pending"]


def section(page: str, heading: str) -> str:
    """Return the text of a page from a heading to the next one."""
    text = (ROOT / "docs" / page).read_text(encoding="utf-8")
    [body] = re.findall(rf"^#+ {re.escape(heading)}\n(.*?)(?=^#+ |\Z)", text, re.MULTILINE | re.DOTALL)
    return body


def examples(page: str, heading: str) -> list[str]:
    """Return the fenced blocks of a section. Of a psql session, only what is typed is kept."""
    found = re.findall(r"^```\w+\n(.*?)^```", section(page, heading), re.MULTILINE | re.DOTALL)
    return ["\n".join(re.findall(r"^mdm=> (.*)", block, re.MULTILINE)) or block for block in found]


def quoted(page: str, heading: str, start: str) -> str:
    """Return the statement in a section's prose that begins with these words."""
    [statement] = set(re.findall(rf"`({re.escape(start)}[^`]*)`", section(page, heading)))
    return f"{statement};"


@dataclass(frozen=True)
class Database:
    """A database, which stands for the manual's `mydb` in every command."""

    server: Server
    name: str
    folder: Path

    def run(self, login: str, command: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        environ = environment(as_login(self.server.dsn(self.name), login), self.server.bin)
        argv = shlex.split(command.replace("mydb", self.name))
        return subprocess.run(argv, input=stdin, env=environ, cwd=self.folder, capture_output=True, text=True)

    def psql(self, login: str, statements: str, *, about: Database | None = None) -> list[str]:
        """Return the rows that psql prints. `about` is the queue's database, if that is another one."""
        script = statements.replace("mydb", (about or self).name).replace("LOGIN", login)
        done = self.run(login, "psql -XqAt -v ON_ERROR_STOP=1", script)
        assert done.returncode == 0, f"{script}\n{done.stderr}"
        return done.stdout.splitlines()

    def superuser(self, statements: str) -> list[str]:
        return self.psql(self.server.superuser, statements)

    def sibling(self, name: str) -> Database:
        self.superuser(f"create database {name} owner {INSTALLER}")
        return Database(self.server, name, self.folder)

    def install(self, script: str) -> None:
        self.psql(INSTALLER, f"\\i '{ROOT / 'sql' / script}'")


def leave_work(queue: Database) -> str:
    """Leave work for each entry, and return a query for the jobs that it concerns."""
    [first_id] = queue.psql(INSTALLER, "select mdm.enqueue_job('lost')")
    queue.psql(
        INSTALLER,
        f"""select mdm.enqueue_job('cleanup_jobs'), mdm.enqueue_job('drop_baskets', '{{"days": 5}}');
        select id from mdm.claim_job('host/1/a', '{{lost}}', p_limit => 10);
        update mdm.aa_job set claimed_at = claimed_at - interval '1 day', heartbeat_at = heartbeat_at - interval '1 day'
        where job_kind = 'lost' and status = 'running';
        select mdm.set_schedule('report_mydb', '{YEARLY}', 'report');
        update mdm.aa_job_schedule set next_at = next_at - interval '1 year', due_at = now()
        where name = 'report_mydb';""",
    )
    return f"select job_kind, status from mdm.aa_job where id >= {first_id} order by id"


def add_kinds(queue: Database) -> None:
    queue.psql(INSTALLER, "\n".join(examples(*SQL_JOBS)))
    queue.psql("ops", "select mdm.set_job_kind('lost'), mdm.set_job_kind('report')")


def entries(cron: Database) -> list[list[str]]:
    query = "select jobname, username, database, schedule, command from cron.job order by jobname"
    return [row.split("|") for row in cron.superuser(query)]


def run_entries(cron: Database) -> None:
    """Do what pg_cron would do at a tick on which every entry is due."""
    for _, login, database, _, command in entries(cron):
        Database(cron.server, database, cron.folder).psql(login, command)


def test_installation_is_maintained_dumped_restored_and_removed(tmp_path: Path) -> None:
    # pg_cron finds no server's socket in that folder, so only this test runs the entries.
    with server_with_pg_cron({"cron.use_background_workers": "off", "cron.host": str(tmp_path)}) as server:
        live = Database(server, "mdm", tmp_path)
        live.superuser(f"create role {INSTALLER} login createrole; alter database mdm owner to {INSTALLER};")
        live.install("install.sql")
        live.psql(INSTALLER, *examples("start/installation.md", "Grant roles to logins"))
        add_kinds(live)

        # Maintenance and a SQL job, with pg_cron in the queue's database.
        live.superuser(quoted(*SAME_DATABASE, "create extension") + quoted(*SAME_DATABASE, "grant"))
        live.psql("ops", quoted(*SAME_DATABASE, "select mdm.schedule_cleanup"))
        of_schedule_cleanup = entries(live)
        sql_job_entry, sql_job_entry_elsewhere = examples(*SQL_JOB_ENTRY)
        live.psql("ops", sql_job_entry)
        work = leave_work(live)
        run_entries(live)
        assert live.psql(INSTALLER, work) == WORK_DONE

        # A dump, and its restore under another name.
        [dump] = examples("operate/backups.md", "With pg_cron")
        assert "schema cron" in live.run(INSTALLER, dump.replace("-N cron", "")).stderr
        assert "\tmdm_recover\n" in live.run(server.superuser, "pg_dump -a").stdout
        assert "\tmdm_recover\n" not in live.run(server.superuser, "pg_dump -a -N cron").stdout
        assert live.run(INSTALLER, dump).returncode == 0
        copy = live.sibling("jobs")  # a name that, added to mdm_cleanup, could make that of another entry
        copy.psql(INSTALLER, quoted(*RESTORE, "grant") + quoted(*RESTORE, "alter default privileges grant"))
        errors = re.findall(r"ERROR: .*", copy.run(INSTALLER, "pg_restore -d mydb mdm.dump").stderr)
        assert {re.findall(r'"(.*)"', error)[0] for error in errors} == {"pg_cron", "cron"}, errors
        copy.psql(INSTALLER, quoted(*RESTORE, "alter default privileges revoke"))
        assert copy.psql(INSTALLER, "select defaclacl from pg_default_acl where defaclobjtype = 'n'") == []
        copy.install("install.sql")
        jobs = "select id, job_kind, status from mdm.aa_job order by id"
        assert copy.psql(INSTALLER, jobs) == live.psql(INSTALLER, jobs)

        # For the copy, pg_cron is in another database.
        refusal = copy.run("ops", "psql -X", quoted(*SAME_DATABASE, "select mdm.schedule_cleanup")).stderr
        assert "docs/operate/retention.md#pg_cron-in-another-database" in refusal
        grants, schedule, _, unschedule = examples(*OTHER_DATABASE)
        of_live = entries(live)
        live.superuser(grants)
        live.psql("ops", schedule, about=copy)
        assert sorted(entry for entry in entries(live) if entry not in of_live) == sorted(
            [f"{name}@jobs", login, "mdm" if name == "mdm_trim_cron" else "jobs", timing, command]
            for name, login, _, timing, command in of_schedule_cleanup
        )
        live.psql("ops", unschedule, about=copy)
        assert entries(live) == of_live
        live.psql("ops", schedule + sql_job_entry_elsewhere, about=copy)
        work = leave_work(copy)
        run_entries(live)
        assert copy.psql(INSTALLER, work) == WORK_DONE

        # Uninstalling one database leaves the other's entries, and those that have nothing to do with the queue.
        live.psql("ops", "select cron.schedule('vacuum', '0 3 * * *', 'vacuum')")
        list_entries, remove_entries = examples(*REMOVE_ENTRIES)
        [drop_schema] = examples("reference/installation.md", "Drop the schema")
        list_definers, release_roles, drop_roles = examples("reference/installation.md", "Drop the roles")
        for queue, entries_left in (live, 7), (copy, 1):
            live.psql("ops", remove_entries, about=queue)
            assert len(live.superuser(list_entries)) == entries_left
            queue.psql(INSTALLER, drop_schema)
            run_entries(live)
        for queue in live, copy:
            assert queue.psql(INSTALLER, list_definers) == []
            queue.psql(INSTALLER, release_roles)
        live.psql(INSTALLER, drop_roles)
        assert live.superuser("select rolname from pg_roles where rolname like 'mdm%'") == []
        assert copy.psql(INSTALLER, "select count(*) > 0 from shop.basket") == ["t"]


@pytest.mark.release
def test_pg_cron_maintains_two_other_databases_at_its_own_tick(tmp_path: Path) -> None:
    with server_with_pg_cron({"cron.database_name": "postgres"}) as server:
        cron = Database(server, "postgres", tmp_path)
        cron.superuser(f"create role {INSTALLER} login createrole")
        queues = [cron.sibling("north"), cron.sibling("south")]
        for queue in queues:
            queue.install("engine.sql")
        cron.psql(INSTALLER, *examples("start/installation.md", "Grant roles to logins"))
        grants, schedule, list_failures, unschedule = examples(*OTHER_DATABASE)
        cron.superuser(grants)
        work = {}
        for queue in queues:
            add_kinds(queue)
            work[queue] = leave_work(queue)
            cron.psql("ops", schedule + examples(*SQL_JOB_ENTRY)[1], about=queue)
        assert len(entries(cron)) == 12

        # The rare entries must run too, and one of them trims pg_cron's history.
        cron.superuser(
            """insert into cron.job_run_details (jobid, username, status, end_time)
            values (0, 'ops', 'succeeded', now() - interval '8 days');
            select cron.alter_job(jobid, '* * * * *') from cron.job where schedule <> '* * * * *';"""
        )
        ended = "select count(distinct jobid) from cron.job_run_details where jobid > 0 and end_time is not null"
        eventually(lambda: cron.psql("ops", ended) == ["12"], seconds=180, every=1)
        assert cron.psql("ops", list_failures) == []
        assert cron.psql("ops", "select runid from cron.job_run_details where jobid = 0") == []
        for queue in queues:
            assert queue.psql(INSTALLER, work[queue]) == WORK_DONE

        cron.psql("ops", unschedule, about=queues[0])
        assert [name for name, *_ in entries(cron) if name.endswith("@north")] == ["drop_baskets@north"]
        assert len(entries(cron)) == 7
