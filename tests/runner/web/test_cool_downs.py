"""Seeing and ending cool-downs, in the dashboard and on the command line."""

import html
import json
import re
from datetime import timedelta
from urllib.parse import parse_qsl

import pytest

from browser import ADMIN, MONITOR, Browser
from factories.dashboard import bind
from factories.jobs import claim, claim_one, cool_down, cool_down_key, enqueue, make_tenant, value
from factories.limits import share_limit
from incli import run

REASON = "429 <b>slow down</b>"


@pytest.fixture
def acme(conn):
    """Starts a cool-down for this tenant, for the jobs without one, and for all."""
    acme = make_tenant(conn, "acme")
    scopes = [(acme, True), (None, True), (None, False)]
    jobs = [enqueue(conn, tenant_id=tenant) and claim_one(conn) for tenant, _ in scopes]
    for claimed, (_, per_tenant) in zip(jobs, scopes, strict=True):
        cool_down(conn, claimed, delay=timedelta(hours=1), reason=REASON, per_tenant=per_tenant)
    return acme


def left(conn):
    return value(conn, "select count(*) from mdm.v_job_cool_down")


def buttons(browser, path):
    return [html.unescape(each) for each in re.findall(r'/act/end-cool-down\?([^"]+)', browser.get(path).text)]


@pytest.mark.parametrize("path", ["/", "/kinds/reindex"])
def test_dashboard_shows_each_cool_down_and_ends_one_at_a_time(dashboard, conn, acme, path):
    browser = Browser(dashboard).log_in(ADMIN)
    page = browser.get(path).text
    assert all(text in page for text in ("All tenants", "acme", "No tenant", html.escape(REASON)))
    for query, expected in zip(buttons(browser, path), (2, 1, 0), strict=True):
        form = browser.get(f"/act/end-cool-down?{query}").text
        assert "End this cool-down?" in form
        assert 'name="cool_down"' in form
        assert browser.post("/act/end-cool-down", **dict(parse_qsl(query))).status_code == 303
        assert left(conn) == expected
    assert "Cool-downs" not in browser.text(path)


def test_only_those_who_may_end_a_cool_down_get_its_button(dashboard, conn, acme):
    monitor = Browser(dashboard).log_in(MONITOR)
    assert "Cool-downs" in monitor.text("/")
    assert buttons(monitor, "/") == []
    bind(conn, ADMIN, acme)
    [query] = buttons(Browser(dashboard).log_in(ADMIN), "/")
    assert str(acme) in query


def test_command_lists_and_ends_cool_downs(guarded, conn, acme):
    def command(*arguments):
        code, out, log = run(guarded.dsn(), *arguments)
        assert code == 0, log
        return out + log

    assert all(text in command("cool-downs") for text in ("(all)", "acme", "(none)", REASON))
    assert [each["tenant_name"] for each in json.loads(command("cool-downs", "--tenant=acme", "--json"))] == [
        None,
        "acme",
    ]
    assert "cool-downs: 3" in command("status")
    assert "still has a cool-down" in command("resume", "reindex")
    assert "ended: 1; one for all tenants" in command("cool-downs", "reindex", "--end", "--tenant", "acme")
    assert "ended: 2\n" in command("cool-downs", "reindex", "--end")
    assert command("cool-downs") == "there are no cool-downs\n"
    assert run(guarded.dsn(), "cool-downs", "--end")[0] == 2
    assert "unknown job kind or shared limit" in run(guarded.dsn(), "cool-downs", "typo", "--end")[2]


ODD_KEY = " <b>shop</b> 7 & co"


@pytest.fixture
def keys(conn):
    """Cools down more keys than a page shows. The odd one ends first, and another tenant has it too."""
    share_limit(conn, "api", "sync", max_rate_per_lock_key="2/s", burst_per_lock_key=40)
    for key, tenant in [(ODD_KEY, None), (ODD_KEY, make_tenant(conn, "acme")), *((f"k{n}", None) for n in range(60))]:
        enqueue(conn, "sync", lock_key=key, tenant_id=tenant)
    for claimed in claim(conn, "sync", limit=99):
        cool_down_key(conn, claimed, delay=timedelta(hours=1))


@pytest.mark.parametrize("path", ["/kinds/sync", "/limits/api"])
def test_dashboard_finds_one_key_among_many_and_ends_its_cool_down(dashboard, conn, keys, path):
    browser = Browser(dashboard).log_in(ADMIN)
    assert "12 more cool-downs" in browser.text(path)
    assert "No such lock key" in browser.text(f"{path}?cooling_key=%25")
    found = f"{path}?cooling_key=7+%26"
    assert html.escape(ODD_KEY) in browser.get(found).text
    for query, expected in zip(buttons(browser, found), (61, 60), strict=True):
        assert f'name="cooling_key" value="{html.escape(ODD_KEY)}"' in browser.get(f"/act/end-cool-down?{query}").text
        assert browser.post("/act/end-cool-down", **dict(parse_qsl(query))).status_code == 303
        assert left(conn) == expected


def test_commands_set_a_keys_rate_and_end_its_cool_down(guarded, conn, keys):
    def command(*arguments):
        code, out, log = run(guarded.dsn(), *arguments)
        assert code == 0, log
        return " ".join(out.split())

    shown = command("limit", "sync", "--max-rate-per-lock-key", "1/s", "--burst-per-lock-key", "3")
    assert "each lock key - - 1/s 3" in shown
    assert "each lock key of api - - 2/s 40" in shown
    assert "limit tenant lock key started" in command("cool-downs", "--lock-key", "k7")
    assert len(json.loads(command("cool-downs", "--lock-key", ODD_KEY, "--json"))) == 2
    assert command("cool-downs", "api", "--end", "--lock-key", ODD_KEY, "--tenant", "acme") == "cool-downs ended: 1"
    assert command("cool-downs", "sync", "--end", "--lock-key", "k7") == "cool-downs ended: 1"
    assert command("cool-downs", "--lock-key", "k7") == "no cool-down covers the lock key k7"
    assert left(conn) == 60


def test_ending_a_key_names_only_the_cool_down_of_the_tenant_that_was_asked_for(guarded, conn):
    enqueue(conn, tenant_id=make_tenant(conn, "acme"))
    cool_down(conn, claim_one(conn), delay=timedelta(hours=1), per_tenant=True)
    end = (guarded.dsn(), "cool-downs", "reindex", "--end", "--lock-key", "k")
    assert run(*end)[1] == "cool-downs ended: 0\n"
    code, out, log = run(*end, "--tenant", "acme")
    assert code == 0, log
    assert out == "cool-downs ended: 0; one for the whole tenant is still in force\n"
