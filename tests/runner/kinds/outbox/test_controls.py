"""Real runners post webhooks under --tenants, rates and a cap."""

import pytest

from devkit.demo.hooks import hooks
from factories.jobs import make_kind, value
from factories.outbox import make_event, make_events, make_subscriber, undispatched
from runnerkit import eventually, faults, jobrunner, run

pytestmark = pytest.mark.slow

KIND = "outbox_dispatch"
ALLOW = {"JOBRUNNER_WEBHOOK_ALLOW": "127.0.0.0/8"}


@pytest.fixture
def consumer():
    with hooks() as consumer:
        yield consumer


@pytest.mark.parametrize(
    ("control", "rate", "posts"), [("tenant", 10, 8), ("tenant", 1, 2), ("kind", 10, 8), ("cap", 10, 8)]
)
def test_drain_posts_a_whole_backlog_and_never_exceeds_the_rate(dsn, conn, consumer, control, rate, posts):
    limit = {"rps": rate, "burst": 1} if control == "tenant" else {}
    tenant = make_subscriber(conn, "acme", consumer.url(), **limit)
    if control == "kind":
        make_kind(conn, KIND, max_rate=f"{rate}/s", burst=1)
    cap = ["--cap", f"{KIND}={rate}/1"] if control == "cap" else []
    for _ in range(posts):
        make_event(conn, tenant)
    began = value(conn, "select clock_timestamp()")
    code, _, log = run(dsn, "--kinds", KIND, "--drain", *cap, **ALLOW)
    assert code == 0, log
    assert len(consumer.received) == len(set(consumer.ids())) == posts
    # A slow machine only lowers the rate. The bucket of a cap allows a little more after a wait.
    ended = value(conn, "select max(completed_at) from mdm.aa_webhook_delivery")
    assert posts <= 2 + rate * (ended - began).total_seconds()


def test_runner_continues_when_the_kinds_rate_is_removed(dsn, conn, consumer):
    make_kind(conn, KIND, max_rate="1/h", burst=1)
    make_events(conn, make_subscriber(conn, "acme", consumer.url()), 20)
    is_idle = "select bool_and(status = 'done' or available_at > now() + '30 min') from mdm.aa_job"
    with jobrunner(dsn, "--kinds", KIND, **ALLOW):
        eventually(lambda: consumer.ids() and value(conn, is_idle))
        make_kind(conn, KIND, max_rate=None, burst=None)
        eventually(lambda: len(consumer.ids()) == 20)


def test_runner_of_one_tenant_posts_its_events_as_they_come(dsn, conn, consumer):
    served = make_subscriber(conn, "served", consumer.url())
    other = make_subscriber(conn, "other", consumer.url("/other"))
    make_event(conn, other)
    with jobrunner(dsn, "--kinds", KIND, "--tenants", str(served), **ALLOW) as runner:
        for count in (1, 2):
            make_event(conn, served)
            eventually(lambda count=count: len(consumer.ids()) == count)
        eventually(lambda: undispatched(conn) == 1)
        assert not faults(runner.log)
    assert consumer.ids("/other") == []


def test_paced_tenant_leaves_the_only_worker_to_other_tenants(dsn, conn, consumer):
    paced = make_subscriber(conn, "paced", consumer.url(), rps=5, burst=1)
    free = make_subscriber(conn, "free", consumer.url("/free"))
    make_events(conn, paced, 2000)
    with jobrunner(dsn, "--kinds", KIND, "--concurrency", "1", **ALLOW):
        eventually(consumer.ids)
        make_events(conn, free, 50)
        eventually(lambda: len(set(consumer.ids("/free"))) == 50)
    assert len(consumer.ids()) < 500
