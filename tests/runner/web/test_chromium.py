"""The desk in a real browser: every page in every look, every act by the keyboard alone, other sites, and bad days."""

from __future__ import annotations

import os
from collections.abc import Iterator
from typing import Any

import pytest
from playwright.sync_api import Browser

from browser import ADMIN, MONITOR, PAGES
from chromium import Person, chromium
from cluster import crash
from dashboardworld import DEAD, JOB, fill
from devkit import devserver
from devkit.devserver import Server
from jobs import Connection, audit, call, enqueue, make_job, status, statuses

pytestmark = pytest.mark.one_leg("15")

ELSEWHERE = "elsewhere.example.org"  # leads here, too
# colours depend on the one, the arrangement on the other
LOOKS: list[dict[str, Any]] = [
    {"color_scheme": "light", "viewport": {"width": 1280, "height": 560}},
    {"color_scheme": "dark", "viewport": {"width": 390, "height": 800}},
]
SHOWN = (*PAGES, "/jobs?status=dlq", f"/jobs/{JOB}", "/act/discard?job_kind=email_send", "/act/pause?job_kind=reindex")


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    with chromium(f"--host-resolver-rules=MAP {ELSEWHERE} 127.0.0.1") as browser:
        yield browser


@pytest.mark.parametrize("look", LOOKS, ids=lambda look: f"{look['color_scheme']}-{look['viewport']['width']}")
def test_pages_are_right_in_every_look(browser: Browser, desk: str, conn: Connection, look: dict[str, Any]) -> None:
    """With DESK_PICTURES=FOLDER they are photographed."""
    fill(conn)
    person, folder, found = Person(browser, desk, **look).log_in("anna"), os.environ.get("DESK_PICTURES"), {}
    for path in (*SHOWN, "/nowhere"):
        person.page.goto(path)
        found[path] = person.findings()
        if folder:
            name = path.partition("?")[0].strip("/").replace("/", "-") or "health"
            person.page.screenshot(path=f"{folder}/{name}-{look['color_scheme']}-{look['viewport']['width']}.png")
    assert {path: complaints for path, complaints in found.items() if complaints} == {}


def test_every_act_is_done_by_the_keyboard_alone(browser: Browser, desk: str, conn: Connection) -> None:
    fill(conn)
    anna = Person(browser, desk).log_in(ADMIN)
    anna.press("Dead")
    anna.press("Replay")
    anna.write("mail is back", "Enter")
    anna.reads("replayed")
    replayed = DEAD + 129 - statuses(conn)["dlq"]
    assert replayed > 2_000, "the largest group"
    anna.press("Discard")
    anna.press("Cancel")
    assert statuses(conn)["dlq"] == DEAD + 129 - replayed

    anna.press("Job id")
    anna.write(str(JOB), "Enter")
    anna.reads("Why is it not running?")
    for verb, becomes in (("Stop", "failed"), ("Replay", "pending"), ("Discard", "gone")):
        anna.press(verb)
        anna.write("night shift", "Enter")
        anna.reads("1 " + verb.lower())
        assert status(conn, JOB) == becomes
    assert audit(conn, JOB)[-1]["session_role"] == ADMIN

    anna.press("Tenants")
    anna.press("Limit")  # of the one that floods
    anna.write("5", "Enter")
    anna.reads("runs 5 at once for this tenant")
    anna.press("Stop pending")
    anna.write("flood", "Enter")
    anna.reads("1,200 stopped")

    anna.press("Kinds")
    anna.press("bulk_import")
    anna.press("Resume")
    anna.press("Resume bulk_import")
    anna.reads("bulk_import is open")
    anna.press("● live")
    anna.reads("○ still")
    anna.press("Log out")
    anna.reads("Database login")
    assert anna.complaints == []


def test_pages_show_each_login_what_is_theirs(browser: Browser, desk: str, conn: Connection) -> None:
    """A monitor finds no button that changes anything; who is bound to a tenant finds no other one."""
    fill(conn)
    conn.execute(
        "with p as (insert into mdm.aa_principal (name, role_name) values ('bound', %s) returning id)"
        " insert into mdm.aa_principal_tenant select p.id, t.id from p, mdm.aa_tenant t where t.name = 'Acme'",
        (ADMIN,),
    )
    monitor, bound = Person(browser, desk).log_in(MONITOR), Person(browser, desk).log_in(ADMIN)
    for path in (*PAGES, f"/jobs/{JOB}"):
        monitor.page.goto(path)
        assert monitor.page.locator("a[href^='/act/']").count() == 0
        bound.page.goto(path)
        assert not {"Globex", "Initech", "Umbrella"} & set(bound.page.locator("main").inner_text().split()), path
    assert [*monitor.complaints, *bound.complaints] == []


def test_pages_refresh_themselves(browser: Browser, desk: str, conn: Connection) -> None:
    """What somebody types or has opened stays; who was logged out meanwhile is asked who they are."""
    anna = Person(browser, desk)
    anna.page.clock.install()
    anna.log_in(ADMIN)
    anna.press("Jobs")
    anna.page.focus("input[name=last_error]")
    anna.write("no ro")
    enqueue(conn)
    anna.page.clock.run_for(6_000)
    anna.reads("0 of 5")
    anna.write("ute")
    assert anna.page.input_value("input[name=last_error]") == "no route"
    anna.press("Kinds")
    anna.press("reindex")
    call(conn, "pause_kind", job_kind="reindex", reason="repair")
    anna.page.clock.run_for(6_000)
    anna.reads("repair")
    assert anna.page.locator("details[open]").count() == 1
    anna.page.context.clear_cookies()
    anna.page.clock.run_for(6_000)
    anna.reads("Database login")
    assert anna.complaints == []


def test_other_sites_get_nothing_done(browser: Browser, desk: str, conn: Connection) -> None:
    """Neither with a form of theirs, nor under a name that leads to the desk; a link of theirs is followed."""
    job_id = make_job(conn, "dlq")["id"]
    page = Person(browser, desk).log_in(ADMIN).page
    form = f'<form action="{desk}/act/discard" method="post"><input name="job_id" value="{job_id}"><button>Win</button>'
    link = f'</form><a href="{desk}/jobs/{job_id}">job</a>'
    page.route("http://evil.example.org/", lambda route: route.fulfill(body=form + link, content_type="text/html"))
    page.goto("http://evil.example.org/")
    page.click("button")
    page.wait_for_function("document.body.innerText.includes('sent by another site')")
    assert status(conn, job_id) == "dlq"
    page.goto("http://evil.example.org/")
    page.click("a")
    page.wait_for_selector("h1:has-text('reindex')")
    page.goto(desk.replace("127.0.0.1", ELSEWHERE))
    assert "this address is not known here" in page.inner_text("body")


def test_pages_come_back_with_the_database(browser: Browser, guarded: Server, desk: str, conn: Connection) -> None:
    enqueue(conn)
    conn.execute("checkpoint")
    anna = Person(browser, desk)
    anna.page.clock.install()
    anna.log_in(ADMIN)
    anna.press("Jobs")
    anna.reads("reindex")
    crash(guarded)
    anna.page.clock.run_for(6_000)
    anna.reads("does not answer")
    devserver.start(guarded.base)
    for _ in range(30):
        anna.page.clock.run_for(6_000)
        if "does not answer" not in anna.page.inner_text("main"):
            break
    anna.reads("pending")
