"""How shared limits, bursts and cool-downs look to an operator."""

from datetime import datetime, timedelta

import pytest

from factories.dashboard import bind
from factories.jobs import call, claim, claim_one, cool_down, enqueue, finish, make_kind, make_tenant, value, violations
from factories.limits import pass_time, share_limit

KIND, OTHER = "export", "other"
HOUR = 3600
FORMS = {"max_running": 1, "max_running_per_tenant": 1, "max_rate": "1/m", "max_rate_per_tenant": "1/m"}


@pytest.fixture
def monitor(connect):
    return connect(role="mdm_monitor")


@pytest.fixture(autouse=True)
def kinds(conn):
    make_kind(conn, KIND)
    make_kind(conn, OTHER)
    call(conn, "announce_runner", runner_id="w1", kinds=[KIND, OTHER], free=4)


def wait(conn, minutes):
    conn.execute(
        """update mdm.aa_job
           set created_at = created_at - %(by)s, due_at = due_at - %(by)s, completed_at = completed_at - %(by)s,
             claimed_at = claimed_at - %(by)s, available_at = available_at - %(by)s""",
        {"by": timedelta(minutes=minutes)},
    )
    pass_time(conn, 60 * minutes)


def fill(conn, kind, jobs, tenant=None):
    conn.execute("select mdm.enqueue_job(%s, p_tenant_id => %s) from generate_series(1, %s)", (kind, tenant, jobs))


def start(conn, kind=KIND, **options):
    enqueue(conn, kind, **options)
    return claim_one(conn, kind)


def explained(conn, job_id):
    return [(row["reason"], row["detail"].partition(", so")[0]) for row in call(conn, "explain_job", job_id=job_id)]


def incidents(conn):
    return call(conn, "job_incidents")


def drain_seconds(conn, kind=KIND):
    return next(row["drain_seconds"] for row in call(conn, "job_backlog") if row["job_kind"] == kind)


def marks(conn, kind=KIND):
    """Return kind_limited, tenants_limited and the gauge."""
    [row] = [each for each in call(conn, "job_rates") if each["job_kind"] == kind]
    gauge = "select value from mdm.job_metrics() where metric = 'mdm_jobs_at_max_rate' and job_kind = %s"
    return row["kind_limited"], row["tenants_limited"], value(conn, gauge, kind)


@pytest.mark.parametrize(
    ("form", "obstacle"),
    [
        ("max_running", ("limit reached", "max_running of the shared limit api is 1")),
        ("max_running_per_tenant", ("limit reached", "max_running of its tenant in the shared limit api is 1")),
        ("max_rate", ("rate limited", "max_rate of the shared limit api is 1/m")),
        ("max_rate_per_tenant", ("rate limited", "the rate of its tenant in the shared limit api is 1/m")),
    ],
)
def test_explain_job_names_the_shared_limit_that_another_member_has_filled(conn, monitor, form, obstacle):
    share_limit(conn, "api", KIND, OTHER, **{form: FORMS[form]})
    acme = make_tenant(conn)
    job_id, foreign_id = enqueue(conn, KIND, tenant_id=acme), enqueue(conn, KIND, tenant_id=make_tenant(conn))
    assert obstacle not in explained(monitor, job_id)
    start(conn, OTHER, tenant_id=acme)
    assert explained(monitor, job_id)[:-1] == [obstacle]
    assert (obstacle in explained(monitor, foreign_id)) == ("tenant" not in form)


def test_explain_job_names_a_tenants_own_values(conn, monitor):
    share_limit(conn, "api", KIND, OTHER, max_running_per_tenant=9)
    acme = make_tenant(conn)
    call(
        conn, "set_tenant_limit", tenant_id=acme, job_kind="api", settings={"max_running": 1, "rps": 0.001, "burst": 1}
    )
    start(conn, OTHER, tenant_id=acme)
    assert explained(monitor, enqueue(conn, KIND, tenant_id=acme))[:-1] == [
        ("limit reached", "max_running of its tenant in the shared limit api is 1"),
        ("rate limited", "the rate of its tenant in the shared limit api is 0.001/s"),
    ]


def test_explain_job_names_the_turn_of_another_member(conn, monitor):
    share_limit(conn, "api", KIND, OTHER, max_running=1)
    running = start(conn)
    job_id, other_id = enqueue(conn, KIND), enqueue(conn, OTHER)
    assert claim(conn, OTHER) == []
    conn.execute("update mdm.aa_job_member_turn set expires_at = expires_at + '1 hour'")
    finish(conn, running)
    turn = ("behind others", "it is the turn of another kind in the shared limit api")
    assert turn in explained(monitor, job_id)
    assert turn not in explained(monitor, other_id)
    assert claim(conn, KIND) == []


@pytest.mark.parametrize("rate", [None, "9/s"])
def test_explain_job_gives_the_end_and_reason_of_a_cool_down(conn, monitor, rate):
    make_kind(conn, KIND, max_rate=rate)
    job = start(conn)
    ends_at = datetime.fromisoformat(cool_down(conn, job, delay="1 hour", reason="HTTP 429")["ends_at"])
    obstacle = {"reason": "cooling down", "detail": "the kind export is cooling down: HTTP 429", "until": ends_at}
    assert call(monitor, "explain_job", job_id=job["id"])[:-1] == [obstacle]
    assert "cooling down" not in dict(explained(monitor, enqueue(conn, KIND, available_at="2100-01-01Z")))
    assert marks(monitor) == (True, False, 1)
    pass_time(conn, HOUR + 60)
    assert "cooling down" not in dict(explained(monitor, job["id"]))
    assert marks(monitor) == (False, False, 0)


@pytest.mark.parametrize("per_tenant", [False, True])
def test_bound_login_learns_nothing_from_another_tenants_cool_down(conn, monitor, per_tenant):
    share_limit(conn, "api", KIND, OTHER)
    acme, secret = make_tenant(conn, "acme"), make_tenant(conn, "secret")
    cool_down(conn, start(conn, tenant_id=secret), delay="1 day", reason="secret token", per_tenant=per_tenant)
    assert claim(conn, KIND) == []
    wait(conn, 180)
    job_id = enqueue(conn, KIND, tenant_id=acme)
    assert "secret token" in str(incidents(monitor))
    bind(conn, "test_mdm_monitor", acme)
    assert "secret" not in str([incidents(monitor), explained(monitor, job_id)])
    assert [each["amount"] for each in incidents(monitor)] == ([] if per_tenant else [1])
    assert (("cooling down", "the shared limit api is cooling down") in explained(monitor, job_id)) != per_tenant
    assert any(marks(monitor)) != per_tenant
    assert (drain_seconds(monitor) is None) == per_tenant


def test_only_the_members_that_wait_are_marked_for_a_tenants_rate(conn, monitor):
    share_limit(conn, "api", KIND, OTHER, max_rate_per_tenant="1/h")
    fill(conn, KIND, 3, make_tenant(conn))
    claim_one(conn, KIND, limit=9)
    assert marks(monitor) == (False, True, 0)
    assert marks(monitor, OTHER) == (False, False, 0)


@pytest.mark.parametrize("form", ["max_rate", "max_rate_per_tenant"])
def test_time_to_drain_counts_all_members_that_are_not_paused(conn, monitor, form):
    share_limit(conn, "api", KIND, OTHER, **{form: "1/h"})
    acme = make_tenant(conn)
    fill(conn, KIND, 3, acme)
    fill(conn, OTHER, 5, acme)
    finish(conn, claim_one(conn, KIND, limit=9))
    assert drain_seconds(monitor) == pytest.approx(7 * HOUR)
    assert marks(monitor, OTHER)[2] == (form == "max_rate")
    call(conn, "pause_kind", job_kind=OTHER)
    assert drain_seconds(monitor) == pytest.approx(2 * HOUR)


@pytest.mark.parametrize("suffix", ["", "_per_tenant"])
def test_time_to_drain_allows_for_the_burst(conn, monitor, suffix):
    share_limit(conn, "api", KIND, **{f"max_rate{suffix}": "1/h", f"burst{suffix}": 40})
    fill(conn, KIND, 43)
    finish(conn, claim_one(conn, KIND))
    assert drain_seconds(monitor) == pytest.approx(3 * HOUR)


@pytest.mark.parametrize("per_tenant", [False, True])
@pytest.mark.parametrize(
    ("settings", "hours"),
    [({}, 5), ({"max_rate_per_tenant": "1/h", "burst_per_tenant": 1}, 8)],
    ids=["no rate", "rate"],
)
def test_time_to_drain_includes_a_cool_down(conn, monitor, per_tenant, settings, hours):
    make_kind(conn, KIND, **settings)
    fill(conn, KIND, 3)
    cool_down(conn, claim_one(conn, KIND), delay="5 hours", per_tenant=per_tenant)
    assert claim(conn, KIND, limit=9) == []
    assert drain_seconds(monitor) == pytest.approx(hours * HOUR, abs=60)


@pytest.mark.parametrize("form", FORMS)
def test_members_that_wait_behind_a_moving_backlog_raise_no_alarm(conn, monitor, form):
    share_limit(conn, "api", KIND, OTHER, **{form: FORMS[form]})
    fill(conn, OTHER, 20)
    fill(conn, KIND, 5)
    for _ in range(9):
        wait(conn, 2)
        finish(conn, claim_one(conn, OTHER))
    assert incidents(monitor) == []
    wait(conn, 1.5)
    claim_one(conn, OTHER)
    assert incidents(monitor) == []


def test_shared_rate_that_needs_more_than_a_day_for_all_members_warns(conn, monitor):
    share_limit(conn, "api", KIND, OTHER, max_rate="1/h")
    fill(conn, KIND, 3)
    fill(conn, OTHER, 70)
    finish(conn, claim_one(conn, KIND))
    wait(conn, 16)
    [warning] = [each["warning"] for each in incidents(monitor) if each["job_kind"] == KIND]
    assert "the backlog needs 3 days" in warning
    assert '"jobrunner limit api"' in warning


@pytest.mark.parametrize("per_tenant", [False, True])
@pytest.mark.parametrize("is_registered", [False, True])
def test_backlog_that_waits_out_a_cool_down_raises_no_alarm(conn, monitor, per_tenant, is_registered):
    if not is_registered:
        conn.execute("delete from mdm.aa_job_runner")
    fill(conn, KIND, 3)
    cool_down(conn, claim_one(conn, KIND, worker_id="cron"), delay="1 hour", per_tenant=per_tenant)
    for minutes in (20, 20, 20.5):
        assert claim(conn, KIND, limit=9) == []
        wait(conn, minutes)
        enqueue(conn, KIND)
        assert incidents(monitor) == []
    wait(conn, 16)
    assert incidents(monitor) != []


def test_short_cool_down_does_not_explain_a_long_wait(conn, monitor):
    fill(conn, KIND, 3)
    wait(conn, 20)
    cool_down(conn, claim_one(conn, KIND), delay="5 seconds")
    wait(conn, 1)
    assert [each["name"] for each in incidents(monitor)] == ["long_wait"]


@pytest.mark.parametrize("per_tenant", [False, True])
def test_job_that_is_refused_at_every_try_is_reported_with_the_reason(conn, monitor, per_tenant):
    enqueue(conn, KIND)
    for minutes in range(0, 18, 2):
        assert incidents(monitor) == [], minutes
        call(conn, "cleanup_step")
        cool_down(conn, claim_one(conn, KIND), reason="wrong password", per_tenant=per_tenant)
        wait(conn, 2)
    [incident] = incidents(monitor)
    assert incident["summary"].startswith("export waits: the kind export has been cooling down repeatedly")
    assert incident["summary"].endswith(": wrong password")
    assert incident["is_critical"]
    job = claim_one(conn, KIND)
    assert [each["cause"] for each in incidents(monitor)] == ["cooling down"]
    finish(conn, job)
    assert incidents(monitor) == []


def test_kind_that_makes_progress_between_cool_downs_is_reported_after_two_hours(conn, monitor):
    fill(conn, KIND, 9)
    for _ in range(5):
        assert incidents(monitor) == []
        finish(conn, claim_one(conn, KIND))
        cool_down(conn, claim_one(conn, KIND), delay="25 minutes", reason="HTTP 429")
        wait(conn, 26)
    [incident] = incidents(monitor)
    assert (incident["amount"], incident["is_critical"]) == (3, False)  # a fourth was refused twice, and is not due
    assert 'HTTP 429. Set a rate that the provider accepts with "jobrunner limit export"' in incident["warning"]
    call(conn, "pause_kind", job_kind=KIND)
    assert incidents(monitor) == []


@pytest.mark.parametrize("form", ["max_running", "max_running_per_tenant"])
def test_exceeded_shared_limit_is_a_violation_unless_it_was_lowered_since(conn, form):
    share_limit(conn, "api", KIND, OTHER, **{form: 2})
    for kind in (KIND, OTHER):
        start(conn, kind)
    backdate = """update mdm.aa_job_kind set limits_set_at = limits_set_at - interval '1 minute';
        update mdm.aa_job_shared_limit set limits_set_at = limits_set_at - interval '1 minute'"""
    conn.execute(backdate)
    assert not violations(conn)
    share_limit(conn, "api", **{form: 1})
    assert not violations(conn)
    conn.execute(backdate)
    assert "limit_exceeded" in violations(conn)
