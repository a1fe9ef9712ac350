"""The dashboard accepts a tenant's limit for every kind, and says where it has no effect."""

import pytest

from browser import ADMIN, Browser
from factories.jobs import call, make_kind


@pytest.fixture
def browser(dashboard):
    return Browser(dashboard).log_in(ADMIN)


def confirm(browser, form, **typed):
    """Fill in the form, and return the text of the page that follows."""
    response = browser.post("/act/limit", **browser.form(form) | typed)
    assert response.status_code == 303, response.text
    return browser.text(response.headers["location"])


@pytest.mark.parametrize(
    ("kind", "max_running", "gap"),
    [
        ("index_sync", "0", "no effect on index_sync"),
        ("reindex", "0", "no effect on a reindex of all tenants"),
        ("outbox_dispatch", "2", "no effect on webhooks"),
    ],
)
def test_form_result_and_lists_say_where_a_limit_has_no_effect(browser, tenant, kind, max_running, gap):
    form = f"/act/limit?tenant={tenant}&job_kind={kind}"
    assert gap in browser.text(form)
    assert ("Each runner counts" in browser.text(form)) == (kind == "reindex")
    assert gap in confirm(browser, form, max_running=max_running)
    assert gap in browser.text("/tenants")
    page = browser.text(f"/jobs?tenant={tenant}")
    assert gap in page
    assert ("holds back all" in page) == (kind == "reindex")


def test_hold_that_works_has_no_note(browser, tenant):
    for kind in "outbox_dispatch", "email_send":
        assert "no effect" not in confirm(browser, f"/act/limit?tenant={tenant}&job_kind={kind}", max_running="0")
    assert "no effect" not in browser.text("/tenants")
    assert "no effect" not in browser.text(f"/jobs?tenant={tenant}")


def test_shared_limit_names_the_gaps_of_its_kinds(browser, conn, tenant):
    call(conn, "set_shared_limit", name="heavy", settings="{}")
    make_kind(conn, "gin_backfill", shared_limit="heavy")
    confirm(browser, f"/act/limit?tenant={tenant}&limit_name=heavy", max_running="1")
    assert "no effect on gin_backfill" in browser.text("/limits/heavy")
