"""A post begins soon after its claim has checked the limits, and nobody loses tokens or speed for that.

The sender's clock stands still, so every answer is quick until a test lets time pass.
"""

import threading
from contextlib import contextmanager

import pytest

from devkit.demo.hooks import answer, hooks
from factories.jobs import call, claim_one, make_kind, value
from factories.outbox import limit_webhooks, make_events, make_subscriber, states
from handlers.context import LentContext, run
from jobrunner.context import LocalTokens
from jobrunner.kinds.outbox import handler, sender
from runnerkit import eventually
from sessions import background, result

KIND = "outbox_dispatch"
CONNECTIONS = 8
MOST_HELD = CONNECTIONS * sender.AHEAD
PER_HOUR = 1 / 3600


class Clock:
    now = 0.0


@pytest.fixture
def clock(monkeypatch):
    clock = Clock()
    monkeypatch.setattr(sender, "monotonic", lambda: clock.now)
    return clock


@pytest.fixture
def consumer(monkeypatch):
    monkeypatch.setenv("JOBRUNNER_WEBHOOK_ALLOW", "127.0.0.1")
    monkeypatch.setenv("JOBRUNNER_WEBHOOK_TIMEOUT_SECONDS", "60")
    with hooks() as consumer:
        yield consumer


@pytest.fixture
def claimed(monkeypatch):
    """Every delivery that a claim has returned."""
    found, claim = [], handler.claim_webhooks

    def note(*arguments):
        deliveries = claim(*arguments)
        found.extend(deliveries)
        return deliveries

    monkeypatch.setattr(handler, "claim_webhooks", note)
    return found


@pytest.fixture
def stalling(conn, connect, consumer, clock):
    """Dispatch to a consumer that answers `quick` posts and then stalls, until the job holds `held` deliveries.

    After the block, two seconds pass, the consumer recovers, and the job runs to its end.
    """

    @contextmanager
    def stall(*, quick, held, in_flight=CONNECTIONS):
        answers = threading.Semaphore(quick)

        def reply(request):
            if not answers.acquire(blocking=False):
                consumer.over.wait(60)
            answer(204)(request)

        consumer.answers["/ok"] = reply
        running = background(run, handler.outbox_dispatch, connect(), claim_one(conn, KIND))
        try:
            eventually(lambda: len(consumer.received) == quick + in_flight and counts(conn) == (quick, held))
            yield
        finally:
            clock.now += 2
            consumer.over.set()
        result(running)

    return stall


def counts(conn):
    query = "select array[count(completed_at), count(job_id)] from mdm.aa_webhook_delivery"
    return tuple(value(conn, query))


# What an operator does, and how many more posts that allows.
STOPS = {
    "hold": (lambda conn, tenant: limit_webhooks(conn, tenant, max_running=0), 0),
    "rate of 0": (lambda conn, tenant: limit_webhooks(conn, tenant, rps=0), 0),
    "tenant's rate": (lambda conn, tenant: limit_webhooks(conn, tenant, rps=PER_HOUR, burst=1), 1),
    "kind's rate": (lambda conn, _: make_kind(conn, KIND, max_rate="1/h", burst=1), 1),
    "paused kind": (lambda conn, _: call(conn, "pause_kind", job_kind=KIND), 0),
    "paused endpoint": (lambda conn, _: conn.execute("update mdm.aa_webhook_endpoint set paused_until='infinity'"), 0),
    "endpoint off": (lambda conn, _: conn.execute("update mdm.aa_webhook_endpoint set enabled = false"), 0),
    "endpoint deleted": (lambda conn, _: conn.execute("delete from mdm.aa_webhook_endpoint"), 0),
}


@pytest.mark.parametrize(("stop", "allowed"), STOPS.values(), ids=STOPS)
def test_no_post_begins_two_seconds_after_a_stop_although_the_consumer_was_quick(
    conn, consumer, stalling, stop, allowed
):
    tenant = make_subscriber(conn, "acme", consumer.url())
    make_events(conn, tenant, 200)
    with stalling(quick=8, held=MOST_HELD):
        stop(conn, tenant)
    assert len(consumer.received) == 8 + CONNECTIONS + allowed
    assert value(conn, "select count(*) from mdm.aa_webhook_delivery where status = 'pending' and attempts > 0") == 0
    assert counts(conn)[1] == 0


def test_deliveries_that_went_back_are_posted_once(conn, consumer, stalling):
    make_events(conn, make_subscriber(conn, "acme", consumer.url()), 200)
    with stalling(quick=8, held=MOST_HELD):
        pass
    assert len(consumer.ids()) == len(set(consumer.ids())) == 200
    assert states(conn) == ["delivered"] * 200


def test_slow_endpoint_claims_each_delivery_once(conn, consumer, clock, claimed):
    def reply(request):
        with consumer.lock:
            clock.now += 2
        answer(204)(request)

    consumer.answers["/ok"] = reply
    make_events(conn, make_subscriber(conn, "acme", consumer.url()), 40)
    run(handler.outbox_dispatch, conn, claim_one(conn, KIND))
    assert len(claimed) == len(consumer.received) == 40


@pytest.mark.parametrize("quick", [8, 0])
def test_slow_rate_loses_no_token_to_a_slow_consumer(conn, consumer, stalling, quick):
    make_events(conn, make_subscriber(conn, "acme", consumer.url(), rps=100 * PER_HOUR, burst=100), 100)
    with stalling(quick=quick, held=CONNECTIONS):
        pass
    assert len(consumer.received) == 100


def test_posts_that_wait_for_the_runners_connections_keep_their_tokens(conn, consumer, stalling, monkeypatch):
    monkeypatch.setattr(sender, "MAX_POSTS_UNPROVEN", 6)
    for name in "abc":
        make_events(conn, make_subscriber(conn, name, consumer.url(), rps=6 * PER_HOUR, burst=6), 6)
    with stalling(quick=0, held=18, in_flight=8):  # an endpoint with nothing in flight always gets one
        pass
    assert len(consumer.received) == 18


@pytest.mark.parametrize(("rps", "held"), [(10, 10), (50, 50), (200, MOST_HELD)])
@pytest.mark.parametrize("scope", ["tenant", "kind", "shared limit"])
def test_quick_endpoint_claims_ahead_what_its_rate_regains_in_a_second(conn, consumer, stalling, scope, rps, held):
    """More would leave together and exceed the rate. Fewer would not reach it with a distant database."""
    tenant = make_subscriber(conn, "acme", consumer.url())
    if scope == "tenant":
        limit_webhooks(conn, tenant, rps=rps, burst=500)
    elif scope == "kind":
        make_kind(conn, KIND, max_rate=f"{rps}/s", burst=500)
    else:
        call(conn, "set_shared_limit", name="egress", settings={"max_rate": f"{rps}/s", "burst": 500})
        make_kind(conn, KIND, shared_limit="egress", max_rate="1000/s")
    make_events(conn, tenant, 200)
    with stalling(quick=8, held=held):
        call(conn, "pause_kind", job_kind=KIND)
    assert len(consumer.received) == 8 + CONNECTIONS


def test_cap_is_charged_only_for_posts(conn, consumer, stalling, monkeypatch):
    changes = []

    class Counted(LocalTokens):
        def take(self, count):
            changes.append(count)
            return super().take(count)

        def refund(self, count):
            changes.append(-count)

    monkeypatch.setattr(LentContext, "local_tokens", Counted())
    make_events(conn, make_subscriber(conn, "acme", consumer.url()), 200)
    with stalling(quick=8, held=MOST_HELD):
        call(conn, "pause_kind", job_kind=KIND)
    assert sum(changes) == len(consumer.received)
