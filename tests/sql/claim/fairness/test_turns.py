"""Fair kinds: within a priority the tenants take turns, whatever their backlogs."""

from collections import Counter
from contextlib import nullcontext
from uuid import UUID

import pytest
from psycopg.types.json import Jsonb

from factories.floors import floors, old_snapshot, survey
from factories.jobs import KIND, Connection, claim, claim_one, enqueue, ids, make_kind, make_tenant, rows, statuses

OTHER = "index_sync"
MANY = "insert into mdm.aa_tenant (id) select gen_random_uuid() from generate_series(1, %s) returning id"


def make_tenants(conn: Connection, count: int) -> list[UUID]:
    return [row["id"] for row in rows(conn, MANY, count)]  # type: ignore[arg-type]


def fill(conn: Connection, backlogs: dict[UUID | None, int], job_kind: str = KIND) -> None:
    """Enqueue so many jobs of each tenant, one tenant after the other."""
    for tenant, count in backlogs.items():
        jobs = [{"job_kind": job_kind, "tenant_id": tenant and str(tenant)}] * count
        conn.execute("select count(*) from mdm.enqueue_jobs(%s)", (Jsonb(jobs),))


def test_small_tenant_does_not_wait_behind_a_large_one(conn: Connection) -> None:
    make_kind(conn, KIND, fair=True)
    large, small = make_tenants(conn, 2)
    fill(conn, {large: 1000, small: 20})
    served = Counter(row["tenant_id"] for _ in range(2) for row in claim(conn, limit=50))
    assert served == {large: 80, small: 20}


def test_tenants_take_turns(conn: Connection) -> None:
    make_kind(conn, KIND, fair=True)
    tenants = [*make_tenants(conn, 5), None]
    fill(conn, dict.fromkeys(tenants, 20))  # none comes to its last
    served = [claim_one(conn)["tenant_id"] for _ in range(40)]
    for place in range(34):
        # a round ends with the job that has waited longest, so that one tenant may come twice
        assert set(served[place : place + 8]) == set(tenants), served


@pytest.mark.parametrize("limit", [1, 7, 500])
def test_fair_claims_take_everything(conn: Connection, limit: int) -> None:
    """Jobs from before the setting, of tenants that have few, and those that were scheduled."""
    tenants = make_tenants(conn, 60)
    fill(conn, dict.fromkeys(tenants[:3], 5))
    make_kind(conn, KIND, fair=True)
    fill(conn, {tenant: 1 + n % 3 for n, tenant in enumerate(tenants)} | {None: 4})
    enqueue(conn, tenant_id=tenants[0], available_at="2100-01-01Z")
    taken: list[int] = []
    while batch := claim(conn, limit=limit):
        assert len(batch) <= limit
        taken += ids(batch)
    assert len(taken) == len(set(taken))
    assert statuses(conn) == {"running": len(taken), "pending": 1}


def test_jobs_of_one_tenant_keep_their_order(conn: Connection) -> None:
    make_kind(conn, KIND, fair=True)
    tenants = make_tenants(conn, 3)
    fill(conn, dict.fromkeys(tenants, 10))
    taken = [claim_one(conn) for _ in range(20)]
    for tenant in tenants:
        mine = [row["id"] for row in taken if row["tenant_id"] == tenant]
        assert mine == sorted(mine)


def test_priority_goes_before_turns(conn: Connection) -> None:
    make_kind(conn, KIND, fair=True)
    large, small = make_tenants(conn, 2)
    fill(conn, {large: 10, small: 10})
    urgent = [enqueue(conn, tenant_id=large, priority=1) for _ in range(3)]
    assert ids(claim(conn, limit=3)) == urgent


def test_fair_kind_beside_another_kind(conn: Connection) -> None:
    make_kind(conn, KIND, fair=True, priority=5)
    make_kind(conn, OTHER, priority=5)
    large, small = make_tenants(conn, 2)
    fill(conn, {large: 100})
    fill(conn, {None: 5}, OTHER)
    fill(conn, {small: 1})
    kinds = Counter((row["job_kind"], row["tenant_id"]) for row in claim(conn, KIND, OTHER, limit=105))
    assert kinds[OTHER, None] == 5
    assert kinds[KIND, small] == 1


def test_fair_claim_with_a_floor_sees_the_jobs_of_every_tenant(conn: Connection) -> None:
    """A tenant with a long backlog has old jobs when the others have new ones."""
    make_kind(conn, KIND, fair=True)
    first, second = make_tenants(conn, 2)
    enqueue(conn, tenant_id=first, available_at="2020-01-01Z")
    enqueue(conn, tenant_id=second)
    floor = Jsonb({KIND: {"120": "2025-01-01Z"}})
    assert {claim_one(conn, floor=floor)["tenant_id"] for _ in range(2)} == {first, second}


def test_kind_is_not_fair_unless_told(conn: Connection) -> None:
    large, small = make_tenant(conn), make_tenant(conn)
    fill(conn, {large: 100, small: 10})
    assert {row["tenant_id"] for row in claim(conn, limit=50)} == {large}


@pytest.mark.parametrize("limit", [{"max_running_per_tenant": 1}, {"max_rate_per_tenant": "1/h"}], ids=str)
def test_full_tenants_do_not_use_up_the_rounds_of_a_claim(conn, limit):
    """Each has more jobs than a claim has rounds, and the others' turns come only when those are parked."""
    make_kind(conn, KIND, fair=True, **limit)
    tenants = sorted(make_tenants(conn, 400))
    full, free = tenants[:4], tenants[4:]
    fill(conn, dict.fromkeys(full, 1))
    [priority] = {row["priority"] for row in claim(conn, limit=4)}
    fill(conn, dict.fromkeys(full, 100) | dict.fromkeys(free, 1))
    conn.execute("select set_config('mdm.turn_' || md5(%s), %s, false)", (f"{KIND} {priority}", str(tenants[-1])))
    assert sorted(row["tenant_id"] for row in claim(conn, limit=4)) == free[:4]
    assert len(rows(conn, "select id from mdm.aa_job where available_at = 'infinity'")) == 400


@pytest.mark.parametrize("flood", [300, 4100], ids=["few due jobs", "many due jobs"])
@pytest.mark.parametrize("idle", ["delayed", "floors"])
def test_idle_tenants_give_no_turn_to_a_flood(conn, connect, idle, flood):
    make_kind(conn, KIND, fair=True)
    tenants = sorted(make_tenants(conn, 300))
    large, small = tenants[10], tenants[160]
    with old_snapshot(connect()) if idle == "floors" else nullcontext():
        later = [{"job_kind": KIND, "tenant_id": str(tenant), "available_at": "2100-01-01Z"} for tenant in tenants]
        conn.execute("select count(*) from mdm.enqueue_jobs(%s)", (Jsonb(later),))
        if idle == "floors":
            survey(conn, every_line=True)
            assert len(floors(conn)) > len(tenants)
            conn.execute("delete from mdm.aa_job")
        fill(conn, {large: flood, small: 12, None: 12})
        served = [claim_one(conn)["tenant_id"] for _ in range(6)]
        first = served.index(large)
        assert served == ([large, small, None] * 3)[(3 - first) % 3 :][:6]
        assert Counter(row["tenant_id"] for row in claim(conn, limit=24)) == {large: 8, small: 8, None: 8}
