"""show_job, group_dead_jobs: one job with all its details, thousands of dead ones as a few."""

from factories.jobs import STATES, Connection, call, make_job, make_kind, make_tenant, status


def test_show_job_in_every_state_without_its_secrets(conn: Connection) -> None:
    make_kind(conn, "reindex", redact=["token"])
    acme = make_tenant(conn, "Acme")
    for state in (*STATES[1:], "pending"):
        made = make_job(conn, state, payload={"a": 1, "token": "x"}, tenant_id=acme)
        [row] = call(conn, "show_job", job_id=made["id"])
        assert (row["status"], row["tenant_name"]) == (state, "Acme")
        assert row["payload"] == {"a": 1, "token": "[redacted]"}
        assert "lease_no" not in row
        assert [error["error"] for error in row["errors"] or ()] == (["broken"] if state == "dlq" else [])
    assert call(conn, "show_job", job_id=0) == []


def test_group_dead_jobs_groups_by_error(conn: Connection) -> None:
    dead = [make_job(conn, "dlq")["id"] for _ in range(5)]
    other = make_job(conn, "dlq", "index_sync")["id"]
    make_job(conn, "failed")
    conn.execute(
        "update mdm.aa_job set last_error = format('451 %%s@example.org: try later', id) where id = any(%s)",
        (dead[:3],),
    )
    conn.execute("update mdm.aa_job set last_error = null where id = %s", (other,))

    groups = call(conn, "group_dead_jobs")
    found = [(g["jobs"], g["job_kind"], g["similar_error"], g["last_job_id"]) for g in groups]
    assert found == [
        (3, "reindex", "451 … try later", dead[2]),
        (2, "reindex", "broken", dead[4]),
        (1, "index_sync", "", other),
    ]
    assert [g["jobs"] for g in call(conn, "group_dead_jobs", filter={"last_error": "try"})] == [3]

    for group in groups:
        job_filter = {"job_kind": group["job_kind"], "similar_error": group["similar_error"]}
        assert len(call(conn, "replay_jobs", filter=job_filter, dry_run=False)) == group["jobs"]
    assert {status(conn, job_id) for job_id in (*dead, other)} == {"pending"}


def test_group_dead_jobs_agrees_with_masking_each_error(conn: Connection) -> None:
    conn.execute(
        """select setseed(0);
           insert into mdm.aa_job (job_kind, priority, max_attempts, status, completed_at, last_error)
           select 'reindex', 1, 1, 'dlq', now(), (
             select string_agg((array['HTTP ', '503', '451', '12345', ' ', ': ', '.', '-', 'fe', 'x', '@'])
               [1 + floor(11 * random())], '')
             from generate_series(0, case when g % 50 = 0 then 200 else g % 7 end))
           from generate_series(1, 1000) g"""
    )
    expected = conn.execute("select mdm._error_fingerprint(last_error), count(*) from mdm.aa_job group by 1").fetchall()
    assert {row["similar_error"]: row["jobs"] for row in call(conn, "group_dead_jobs")} == dict(expected)
