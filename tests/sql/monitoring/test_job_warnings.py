"""Each incident gives a warning and a gauge, and a healthy system gives none."""

from __future__ import annotations

from factories.jobs import make_tenant, rows


def test_kind_adds_its_own_warnings(conn, connect, request):
    request.addfinalizer(lambda: conn.execute("drop function mdm._cleanup_jobs_warnings"))
    tenant = make_tenant(conn)
    conn.execute(
        f"""create function mdm._cleanup_jobs_warnings()
        returns table (name text, tenant_id uuid, amount bigint, value text, warning text)
        language sql as $$ select 'full_disk', '{tenant}'::uuid, 3::bigint, '3 disks', 'Buy more.' $$""".encode()
    )
    conn.execute(f"alter function mdm._cleanup_jobs_warnings owner to {rows(conn, 'select mdm._owner() o')[0]['o']}")
    monitor = connect(role="mdm_monitor")
    assert monitor.execute("select * from mdm.v_job_health where warning is not null").fetchall() == [
        ("cleanup_jobs", "full disk", "3 disks", "Buy more.")
    ]
    assert monitor.execute("select * from mdm.job_metrics() where metric ~ 'warning'").fetchall() == [
        ("mdm_jobs_warning_full_disk", tenant, "cleanup_jobs", 3)
    ]
