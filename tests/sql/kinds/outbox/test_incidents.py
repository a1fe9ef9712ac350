"""Endpoints that fail or answer 410: their events are kept, and a warning names them."""

import pytest

from factories.dashboard import bind
from factories.jobs import call, claim_one, enqueue, finish, make_tenant, rows, value
from factories.outbox import all_due, endpoint, make_delivered, make_endpoint, make_event, states, store, take


def dispatch(conn, status=204, **more):
    """Run one dispatch in which every post gets this status, and return the posted events."""
    enqueue(conn, "outbox_dispatch", priority=1)
    claimed = claim_one(conn, "outbox_dispatch")
    taken = take(conn, claimed)
    store(conn, claimed, taken, status, None if status == 204 else f"error {status}", **more)
    finish(conn, claimed)
    return sorted(one["event_id"] for one in taken)


def switch(conn, enabled):
    conn.execute("update mdm.aa_webhook_endpoint set enabled = %s", (enabled,))


def give_up_after(conn, age):
    conn.execute("update mdm.aa_webhook_delivery set available_at = now() - %s::interval", (age,))
    return value(conn, "select mdm.give_up_deliveries()")


def warnings(conn):
    return rows(conn, "select * from mdm.job_warnings() where job_kind = 'outbox_dispatch' order by name")


def test_events_wait_while_a_410_has_disabled_the_endpoint(conn, tenant):
    make_endpoint(conn, tenant)
    events = [make_event(conn, tenant)]
    dispatch(conn, 410)
    events.append(make_event(conn, tenant))
    assert dispatch(conn) == []
    assert give_up_after(conn, "79 hours") == 0
    assert [one["name"] for one in warnings(conn)] == ["disabled_endpoint"]
    call(conn, "pause_kind", job_kind="outbox_dispatch")
    assert [one["name"] for one in warnings(conn)] == ["disabled_endpoint"]
    call(conn, "resume_kind", job_kind="outbox_dispatch")
    switch(conn, True)
    assert dispatch(conn) == events
    assert states(conn) == ["delivered"] * 2
    assert warnings(conn) == []


@pytest.mark.parametrize(("endpoints", "is_cut"), [(100, False), (101, True)])
def test_warnings_say_when_they_leave_out_endpoints(conn, tenant, endpoints, is_cut):
    for _ in range(endpoints):
        make_endpoint(conn, tenant)
    make_event(conn, tenant)
    while dispatch(conn, 410):
        pass
    assert ["Only 100 such warnings" in one["warning"] for one in warnings(conn)] == [is_cut] * 100


def test_events_of_a_disabled_endpoint_die_after_80_hours_and_can_be_replayed(conn, tenant):
    endpoint_id = make_endpoint(conn, tenant)
    events = [make_event(conn, tenant)]
    dispatch(conn, 410)
    events.append(make_event(conn, tenant))
    dispatch(conn)
    assert give_up_after(conn, "81 hours") == 2
    assert [(one["name"], one["amount"]) for one in warnings(conn)] == [
        ("dead_deliveries", 2),
        ("disabled_endpoint", 1),
    ]
    events.append(make_event(conn, tenant))
    dispatch(conn)
    switch(conn, True)
    call(conn, "replay_deliveries", endpoint_id=endpoint_id)
    assert dispatch(conn) == events


@pytest.mark.parametrize("when", ["during the post", "after enabling it again"])
def test_endpoint_that_an_operator_switched_off_keeps_no_events_despite_a_410(conn, tenant, when):
    make_endpoint(conn, tenant)
    make_event(conn, tenant)
    claimed = claim_one(conn, "outbox_dispatch")
    taken = take(conn, claimed)
    switch(conn, when != "during the post")
    store(conn, claimed, taken, 410, "gone")
    if when == "after enabling it again":
        switch(conn, True)
        dispatch(conn)
        switch(conn, False)
    make_event(conn, tenant)
    dispatch(conn)
    assert len(states(conn)) == 1
    assert give_up_after(conn, "81 hours") == 0
    assert warnings(conn) == []


def test_deleted_endpoint_leaves_nothing_behind(conn, tenant):
    make_endpoint(conn, tenant)
    make_event(conn, tenant)
    dispatch(conn, 410)
    conn.execute("delete from mdm.aa_webhook_endpoint")
    call(conn, "give_up_deliveries")
    assert rows(conn, "select * from mdm.aa_webhook_gone") == []


@pytest.mark.parametrize("status", [500, None])
def test_third_failure_warns_only_the_endpoints_own_tenant(conn, connect, tenant, status):
    endpoint_id = make_endpoint(conn, tenant, "https://user:password@hooks.example/token")
    make_event(conn, tenant)
    monitor = connect(role="mdm_monitor")
    for _ in range(3):
        assert warnings(monitor) == []
        dispatch(conn, status)
        all_due(conn)
    [warning] = warnings(monitor)
    assert str(endpoint_id) in warning["warning"]
    name = value(conn, "select name from mdm.aa_tenant where id = %s", tenant)
    assert warning["value"] == f"hooks.example of tenant {name}: 1 waiting, error {status}"
    assert "mdm_jobs_warning_failing_endpoint" in str(call(monitor, "job_metrics"))
    bind(conn, "test_mdm_monitor", make_tenant(conn, "other"))
    assert warnings(monitor) == call(monitor, "list_webhook_endpoints") == []
    dispatch(conn)
    assert warnings(conn) == []


def test_only_the_first_failure_of_each_event_lengthens_a_pause(conn, tenant):
    endpoint_id = make_endpoint(conn, tenant)
    for events in (1, 2, 3):
        make_event(conn, tenant)
        conn.execute("update mdm.aa_webhook_endpoint set paused_until = null")
        conn.execute("update mdm.aa_webhook_delivery set available_at = now() + '1 hour'")
        dispatch(conn, 502)
        assert endpoint(conn, endpoint_id)["paused_until"] is not None
        all_due(conn)
        dispatch(conn, None)
        assert endpoint(conn, endpoint_id)["paused_until"] is None
        assert endpoint(conn, endpoint_id)["failures"] == events


@pytest.mark.parametrize(("first", "more"), [(500, {}), (502, {"retry_after": 60})])
def test_retry_pauses_an_endpoint_that_fails_in_a_new_way_or_asks_for_it(conn, tenant, first, more):
    endpoint_id = make_endpoint(conn, tenant)
    make_event(conn, tenant)
    dispatch(conn, first)
    all_due(conn)
    dispatch(conn, 502, **more)
    assert endpoint(conn, endpoint_id)["paused_until"] is not None


@pytest.mark.parametrize("status", [None, 410, 429, 500])
def test_enabling_an_endpoint_sends_its_deliveries_at_once(conn, connect, tenant, status):
    enabled = make_endpoint(conn, tenant)
    make_endpoint(conn, tenant)
    event_id = make_event(conn, tenant)
    dispatch(conn, status, retry_after=3600)
    admin = connect(role="mdm_admin")
    assert value(admin, "select mdm.enable_webhook_endpoint(%s)", enabled) is True
    assert value(admin, "select mdm.enable_webhook_endpoint(%s)", enabled) is False
    assert dispatch(conn) == [event_id]


def test_enabling_an_endpoint_does_not_wait_for_a_locked_delivery(conn, connect, tenant):
    """Its holder may be about to lock the endpoint."""
    endpoint_id = make_endpoint(conn, tenant)
    make_event(conn, tenant)
    dispatch(conn, 429, retry_after=3600)
    connect(autocommit=False).execute("select from mdm.aa_webhook_delivery for no key update")
    admin = connect(role="mdm_admin")
    admin.execute("set lock_timeout = '1s'")
    assert value(admin, "select mdm.enable_webhook_endpoint(%s)", endpoint_id) is True


@pytest.mark.parametrize(
    ("url", "shown"),
    [
        ("https://user:hid@den@a.example:8443/x?y", "https://a.example:8443/..."),
        ("https://hidden@a.example", "https://a.example"),
        ("https://user:hid/den@a.example/x", "https://..."),
        ("https://user:h@id#den@a.example/x", "https://..."),
        ("https://a.example?token=hidden", "https://a.example/..."),
        ("https://a.example/x@y", "https://a.example/..."),
    ],
)
def test_nobody_sees_the_credentials_of_a_url(conn, connect, tenant, url, shown):
    make_endpoint(conn, tenant, url)
    make_event(conn, tenant)
    dispatch(conn, 410)
    give_up_after(conn, "81 hours")
    query = "select url from mdm.list_webhook_endpoints() union all select url from mdm.v_webhook_dlq"
    assert rows(connect(role="mdm_admin"), query) == [{"url": shown}] * 2
    assert rows(connect(role="mdm_monitor"), query) == [{"url": shown}] * 2
    assert "hid" not in str(warnings(conn))


@pytest.mark.parametrize(("failures", "state"), [(0, "paused"), (1, "failing")])
def test_operators_pause_differs_from_one_after_a_failure(conn, tenant, failures, state):
    make_endpoint(conn, tenant)
    make_event(conn, tenant)
    dispatch(conn, 500)
    conn.execute("update mdm.aa_webhook_endpoint set paused_until = now() + '1 hour', failures = %s", [failures])
    assert call(conn, "list_webhook_endpoints")[0]["state"] == state
    assert [one["name"] for one in warnings(conn)] == [f"{state}_endpoint"]


@pytest.mark.parametrize("earlier", [0, 1001])
def test_endpoint_is_failing_while_its_latest_delivery_is_dead(conn, earlier):
    def listed():
        [row] = call(conn, "list_webhook_endpoints")
        return row["state"], row["last_error"]

    endpoint_id = make_endpoint(conn, make_tenant(conn))
    latest = make_delivered(conn, endpoint_id, earlier + 1)[-1]
    conn.execute(
        "update mdm.aa_webhook_delivery set status = 'dlq', last_error = 'HTTP 500' where event_id = %s", [latest]
    )
    assert listed() == ("failing", "HTTP 500")
    make_delivered(conn, endpoint_id, 1)
    assert listed() == ("ok", None)
