"""What operators see of the rates and cool-downs of lock keys, and how they end and erase them."""

import re
from uuid import UUID

import pytest

from factories.jobs import (
    audit,
    call,
    claim,
    claim_one,
    cool_down,
    cool_down_key,
    enqueue,
    ids,
    make_kind,
    make_tenant,
    refused,
    rows,
    value,
)
from factories.limits import pass_time, poll_without_sweep, share_limit
from installed import bind_to_tenant

COOLING = "select array(select lock_key from mdm.v_job_cool_down order by 1)"


@pytest.fixture
def acme(conn):
    share_limit(conn, "api", "a")
    make_kind(conn, "a", max_running_per_lock_key=10)
    return make_tenant(conn, "acme")


def refuse(conn, key, tenant, delay="1 hour"):
    job_id = enqueue(conn, "a", lock_key=key, tenant_id=tenant)
    cool_down_key(conn, claim_one(conn, "a"), delay=delay, reason="429")
    return job_id


def end_key(conn, key, **options):
    return call(conn, "end_lock_key_cool_down", name="a", lock_key=key, **options)[0]["end_lock_key_cool_down"]


def reasons(conn, job_id):
    return {row["reason"]: row["detail"] for row in call(conn, "explain_job", job_id=job_id)}


def warnings(conn):
    return {row["name"]: row["warning"] for row in call(conn, "job_incidents") if row["job_kind"] == "a"}


def backdate(conn, by):
    conn.execute(
        """update mdm.aa_job
           set created_at = created_at - %(by)s::interval, available_at = available_at - %(by)s::interval,
             due_at = due_at - %(by)s::interval""",
        {"by": by},
    )


def test_operator_ends_one_key_of_one_tenant_or_of_all(conn, connect, acme):
    other = make_tenant(conn)
    mine, keyless, theirs = (refuse(conn, "shop 1", tenant) for tenant in (acme, None, other))
    refuse(conn, "shop", acme)
    assert claim(conn, "a") == []
    admin = connect(role="mdm_admin")

    assert end_key(admin, "shop 1", tenant_id=acme) == 1
    assert ids(poll_without_sweep(conn, "a")) == [mine]
    assert audit(conn, "api")[-1]["payload"]["lock_key"] == "shop 1"
    assert end_key(admin, "shop 1", tenant_id=UUID(int=0)) == 1
    assert ids(poll_without_sweep(conn, "a")) == [keyless]
    assert end_key(admin, "shop 1") == 1
    assert ids(poll_without_sweep(conn, "a")) == [theirs]
    assert value(conn, COOLING) == ["shop"]
    with refused("MJ005", match="lock key"):
        end_key(admin, "")


def test_ending_a_tenants_cool_downs_includes_its_keys_unless_one_row_is_named(conn, acme):
    refuse(conn, "mine", acme)
    refuse(conn, "theirs", None)
    refuse(conn, None, acme)
    assert value(conn, "select mdm.end_cool_down('api', %s, true)", acme) == 1
    assert value(conn, COOLING) == ["mine", "theirs"]
    assert value(conn, "select mdm.end_cool_down('api', %s)", acme) == 1
    assert value(conn, COOLING) == ["theirs"]


def test_bound_login_sees_and_ends_only_the_keys_of_its_tenants(conn, connect, acme):
    other = make_tenant(conn)
    refuse(conn, "shop", acme)
    refuse(conn, "shop", other)
    refuse(conn, "secret", other)
    bind_to_tenant(conn, "test_mdm_admin", acme)
    admin = connect(role="mdm_admin")
    assert value(admin, COOLING) == ["shop"]
    assert (end_key(admin, "shop"), end_key(admin, "secret")) == (1, 0)
    with refused("MJ007"):
        end_key(admin, "shop", tenant_id=other)
    assert value(conn, COOLING) == ["secret", "shop"]


def test_erasing_a_tenant_leaves_its_keys_in_no_table(conn, acme):
    share_limit(conn, "api", max_rate_per_lock_key="1/h", burst_per_lock_key=5)
    for key in ("acme's shop", "acme's other shop"):
        refuse(conn, key, acme)
    refuse(conn, "kept", make_tenant(conn))
    claim(conn, "a")
    end_key(conn, "acme's shop")

    call(conn, "purge_tenant", tenant_id=acme, reason="closed")
    tables = rows(conn, "select tablename from pg_tables where schemaname = 'mdm'")
    texts = {
        name: value(conn, f"select coalesce(string_agg(t::text, ''), '') from mdm.{name} t")
        for name in (table["tablename"] for table in tables)
    }
    assert [name for name, text in texts.items() if "acme's" in text] == []
    assert all("kept" in texts[name] for name in ("aa_job_bucket", "aa_job_cool_down", "aa_job_refusal"))


def test_kind_that_leaves_its_limit_is_told_of_the_keys_and_dropping_it_deletes_them(conn, acme):
    job_id = refuse(conn, "shop", acme)
    notices = []
    conn.add_notice_handler(lambda notice: notices.append(notice.message_primary))
    make_kind(conn, "a", shared_limit=None)
    assert notices == ["the cool-downs of the lock keys shop stay with shared limit api, and no longer apply to a"]
    assert ids(claim(conn, "a")) == [job_id]
    call(conn, "drop_shared_limit", name="api")
    assert value(conn, "select count(*) from mdm.aa_job_cool_down") == 0


def test_explain_job_names_the_key_and_its_limit(conn, acme):
    share_limit(conn, "api", max_rate_per_lock_key="2/h")
    make_kind(conn, "a", max_rate_per_lock_key="1/h")
    cooling = refuse(conn, "shop 1", acme)
    _, waiting = (enqueue(conn, "a", lock_key="shop %s", tenant_id=acme) for _ in range(2))
    claim_one(conn, "a", limit=9)

    said = reasons(conn, cooling)
    assert re.fullmatch(
        "the shared limit api is cooling down for the lock key shop 1 of tenant acme.*: 429", said["cooling down"]
    )
    assert said.keys().isdisjoint({"rate limited", "behind others"})
    rates = [row["detail"] for row in call(conn, "explain_job", job_id=waiting) if row["reason"] == "rate limited"]
    assert [detail.partition(", so the next job can start at")[0] for detail in rates] == [
        "the rate of the lock key shop %s in the shared limit api is 2/h",
        "the rate of the lock key shop %s in its kind is 1/h",
    ]
    assert "rate limited" not in reasons(conn, enqueue(conn, "a", lock_key="shop %s"))


def test_slowest_key_decides_the_time_to_drain(conn, acme):
    def drain_seconds():
        return value(conn, "select drain_seconds from mdm.job_backlog() where job_kind = 'a'")

    share_limit(conn, "api", max_rate_per_lock_key="1/m")
    for key in ["busy"] * 11 + ["quiet"] * 3:
        enqueue(conn, "a", lock_key=key, tenant_id=acme)
    quiet = claim(conn, "a", limit=99)[1]
    assert drain_seconds() == pytest.approx(600, abs=20)
    assert value(conn, "select tenants_limited from mdm.job_rates() where job_kind = 'a'")
    cool_down_key(conn, quiet, delay="1 hour")
    assert drain_seconds() == pytest.approx(3600 + 180, abs=20)


def test_cooling_key_is_no_incident_until_it_has_lasted_for_hours(conn, acme):
    refuse(conn, "shop", acme, delay="1 day")
    claim(conn, "a")
    backdate(conn, "1 hour")
    pass_time(conn, 3600)
    assert warnings(conn) == {}
    pass_time(conn, 4000)
    [warning] = warnings(conn).values()
    assert "has been cooling down over the last 2 h" in warning
    assert "for the lock key shop of tenant acme" in warning


@pytest.mark.parametrize("key", ["shop", "other"])
def test_series_of_cool_downs_is_futile_unless_a_job_of_that_key_gets_through(conn, acme, key):
    enqueue(conn, "a", lock_key=key, tenant_id=acme)
    done = claim_one(conn, "a")
    call(conn, "finish_job", job_id=done["id"], lease_no=done["lease_no"])
    refuse(conn, "shop", acme)
    conn.execute("update mdm.aa_job_cool_down set repeats_since = started_at - interval '3 hours'")
    remedy = "--max-rate-per-lock-key" if key == "shop" else "No job gets through"
    assert remedy in warnings(conn)["long_wait"]


def test_tenants_cool_down_does_not_count_as_that_of_a_key(conn, acme):
    enqueue(conn, "a", lock_key="shop", tenant_id=acme)
    cool_down(conn, claim_one(conn, "a"), per_tenant=True)
    assert end_key(conn, "shop") == 0


@pytest.mark.parametrize(("own_minutes", "minutes"), [(50, 53), (70, 70)])
@pytest.mark.parametrize("scope", ["tenant", "key"])
def test_cool_downs_that_overlap_count_once_in_the_time_to_drain(conn, acme, scope, own_minutes, minutes):
    share_limit(conn, "api")
    for key in ("one", "two", "one"):
        enqueue(conn, "a", lock_key=key, tenant_id=acme)
    first, second = claim(conn, "a", limit=2)
    if scope == "key":
        cool_down_key(conn, first, delay=f"{own_minutes} minutes")
    else:
        cool_down(conn, first, delay=f"{own_minutes} minutes", per_tenant=True)
    cool_down(conn, second, delay="53 minutes")
    seconds = value(conn, "select drain_seconds from mdm.job_backlog() where job_kind = 'a'")
    assert seconds == pytest.approx(minutes * 60, abs=60)
