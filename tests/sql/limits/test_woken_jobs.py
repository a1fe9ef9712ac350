"""Where a woken job stands among the due jobs of other kinds."""

import pytest

from factories.jobs import claim, claim_one, enqueue, finish, make_kind, make_tenant


@pytest.mark.parametrize(
    ("settings", "options"), [({"max_running_per_tenant": 1}, {}), ({"max_running": 5}, {"lock_key": "k"})]
)
def test_job_of_a_limited_kind_goes_before_newer_jobs_of_other_kinds(conn, settings, options):
    make_kind(conn, "limited", **settings)
    make_kind(conn, "other")
    tenant_id = make_tenant(conn)
    _, waiting = (enqueue(conn, "limited", tenant_id=tenant_id, **options) for _ in range(2))
    [first] = claim(conn, "limited", limit=10)
    enqueue(conn, "other")
    finish(conn, first)
    assert claim_one(conn, "limited", "other")["id"] == waiting
