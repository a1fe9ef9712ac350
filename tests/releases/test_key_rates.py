"""The release before rates per lock key works through the upgrade, and its runners then keep to a key's rate."""

import signal
from contextlib import closing

from factories.jobs import call, claim, cool_down, enqueue, finish, make_kind, make_tenant, value, violations
from factories.limits import pass_time, share_limit
from jobrunner.schema.files import migration_files
from jobrunner.schema.session import exclusive_session, run_files
from releases.versions import CHECKOUT, run_preflight
from runnerkit import Command, eventually

LAST_WITHOUT = "8135685f"
KINDS = ("rated", "per_tenant", "member")
HANDLERS = f"HANDLERS = dict.fromkeys({[*KINDS, 'last']}, lambda job, ctx: None)"
UNFINISHED = "select count(*) from mdm.aa_job where completed_at is null"
DONE = "select count(*) from mdm.aa_job where lock_key = %s and status = 'done'"


def test_old_claims_work_at_every_step_and_old_runners_obey_a_keys_rate(server_of, released, connect, tmp_path):
    old = released(LAST_WITHOUT)
    server = server_of(old, "migrate")
    dsn = server.dsn()
    conn = connect(dsn=dsn)
    for kind in ("rated", "by_hand"):
        make_kind(conn, kind, max_rate="1000/s", max_running_per_lock_key=3)
    make_kind(conn, "per_tenant", max_rate_per_tenant="1000/s")
    make_kind(conn, "last")
    share_limit(conn, "api", "member", "by_hand", max_rate_per_tenant="1000/s")
    tenant = make_tenant(conn)

    def work():
        """The runner logs a claim that fails and tries again, so this session claims too."""
        for kind in [*KINDS, "by_hand"] * 2:
            enqueue(conn, kind, tenant_id=tenant, lock_key=kind)
        cool_down(conn, eventually(lambda: claim(conn, "by_hand"))[0], delay="1 ms", per_tenant=True)
        for _ in range(2):
            finish(conn, eventually(lambda: claim(conn, "by_hand"))[0])
        eventually(lambda: value(conn, UNFINISHED) == 0)

    def expect_done(jobs):
        eventually(lambda: value(conn, DONE, "shop 1") >= jobs)
        last = enqueue(conn, "last", priority=200)
        eventually(lambda: value(conn, "select status = 'done' from mdm.aa_job where id = %s", last))
        assert value(conn, "select count(claimed_at) from mdm.aa_job where lock_key = 'shop 1'") == jobs

    (tmp_path / "old_shop.py").write_text(HANDLERS)
    options = ("--handlers", "old_shop", "--concurrency", "4")
    with closing(Command(dsn, *options, program=old.bin / "jobrunner", PYTHONPATH=str(tmp_path))) as runner:
        work()
        applied = value(conn, "select array(select id from mdm.aa_schema_migration)")
        with exclusive_session(dsn) as installer:
            run_preflight(installer)
            for path in [path for name, path in migration_files().items() if name not in applied]:
                with installer.transaction():
                    run_files(installer, [path])
                work()
        CHECKOUT.install_schema(server, dsn, "migrate")
        work()

        share_limit(conn, "api", max_rate_per_lock_key="1/h", burst_per_lock_key=2)
        for key in ["shop 1"] * 5 + ["shop 2"]:
            enqueue(conn, "member", tenant_id=tenant, lock_key=key)
        expect_done(2)
        eventually(lambda: value(conn, DONE, "shop 2") == 1)
        pass_time(conn, 3600)
        expect_done(3)
        runner.signal(signal.SIGTERM)
        assert runner.end() == 0
        assert [line for line in runner.log.splitlines() if '"error"' in line or "database_" in line] == []
    assert call(conn, "job_incidents") == []
    assert violations(conn) == {}
