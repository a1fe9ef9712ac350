"""The database and the processes of a test of the workers."""

from contextlib import closing
from signal import SIGTERM

from factories.jobs import call, enqueue, make_kind, make_tenant, rows, value
from runnerkit import eventually
from workers import save_examples, start_worker
from workers.scripts import Script

QUICK_RETRIES = {"base_delay": "0.05 seconds", "max_delay": "0.05 seconds", "stale_ttl": "15 seconds"}


class Site:
    """A database with the kinds of the scenarios, and the processes that serve it."""

    def __init__(self, conn, dsn, folder, modules, stack):
        self.conn, self.dsn, self.folder, self._modules, self._stack = conn, dsn, folder, modules, stack
        self.tenant = make_tenant(conn, "served")
        self.processes = {}
        conn.execute("create table public.effect (job_id bigint, text text); grant insert on public.effect to public")
        for kind in ("echo", "flaky", "stubborn", "workflow", "gated"):
            make_kind(conn, kind, **QUICK_RETRIES)
        make_kind(conn, "script", max_attempts=2, **QUICK_RETRIES | {"stale_ttl": "15 minutes"})
        make_kind(conn, "late_script", max_attempts=1, handler_timeout="1 second")
        make_kind(conn, "late", max_attempts=1, handler_timeout="1 second", on_death="echo", **QUICK_RETRIES)
        save_examples(folder)

    def start(self, *names):
        for name in names:
            self.processes[name] = self._stack.enter_context(
                closing(start_worker(name, self.dsn, self.folder, self._modules))
            )
            self._stack.callback(lambda process=self.processes[name]: print(process.log))

    def enqueue(self, kind, payload=None, **options):
        return enqueue(self.conn, kind, payload, tenant_id=self.tenant, **options)

    def column(self, job_id, name):
        return value(self.conn, f"select {name} from mdm.aa_job where id = %s", job_id)

    def end_of(self, job_id):
        """Wait for the end of a job, and return its status, result and writes."""
        eventually(lambda: self.column(job_id, "completed_at"))
        [found] = call(self.conn, "get_job", job_id=job_id)
        writes = rows(self.conn, "select text from public.effect where job_id = %s order by text desc", job_id)
        return found["status"], found["result"], [row["text"] for row in writes]

    def run_until(self, gate):
        """Start a handler that waits for the file `gate`. Return its job, and the name of its worker."""
        job_id = self.enqueue("gated", {"gate": gate})
        eventually((self.folder / f"before {gate}").exists)
        pid = int(self.column(job_id, "claimed_by").split("/")[1])
        return job_id, next(name for name, process in self.processes.items() if process.pid == pid)

    def follow(self, *actions, **options):
        return self.enqueue("script", {"actions": actions}, **options)

    def notes(self, job_id):
        log = self.folder / f"{job_id}.log"
        return log.read_text().splitlines() if log.exists() else []

    def pause(self, *actions, **options):
        """Start a script, and wait until it has paused."""
        job_id = self.follow(*actions, **options)
        eventually(lambda: "paused" in self.notes(job_id))
        return job_id

    def resume(self, job_id):
        (self.folder / f"{job_id}.go").touch()

    def outcome_of(self, job_id):
        """Wait for the end of a script, and return what has become of it."""
        ending, result, writes = self.end_of(job_id)
        attempts = self.column(job_id, "attempts")
        return Script([], ending, sorted(writes), self.notes(job_id), result, attempts)

    def stop(self):
        """End the workers, and so wait for all handlers."""
        for process in self.processes.values():
            process.signal(SIGTERM)
        assert {process.end() for process in self.processes.values()} == {0}
