"""The upgrade lists the stored limits that webhooks and mail begin to obey, and none of them stops it."""

import re

import pytest

from factories.jobs import call, make_kind, make_tenant
from releases.versions import FIRST
from runnerkit import run

LAST_WITH_IDLE_LIMITS = "9c1f4418"


def listed(dsn, *options):
    """Return the lines of the installer's list."""
    code, _, log = run(dsn, "migrate", *options)
    assert code == 0 or "jobrunner: pending" in log, log
    assert "cannot list" not in log
    return re.findall(r"- ((?:webhook posts|mail recipients): .*)", log)


@pytest.mark.parametrize("release", [LAST_WITH_IDLE_LIMITS], indirect=True)
def test_upgrade_lists_the_limits_that_begin_to_work(server_of, release, connect):
    dsn = server_of(release).dsn()
    conn = connect(dsn=dsn)
    assert listed(dsn, "--check") == []

    acme, globex = make_tenant(conn, "Acme"), make_tenant(conn, "Globex\nInc.")
    call(conn, "set_shared_limit", name="egress", settings='{"max_rate": "100/s", "max_rate_per_lock_key": "1/s"}')
    call(conn, "set_shared_limit", name="unrelated", settings='{"max_rate": "7/s"}')
    make_kind(conn, "outbox_dispatch", shared_limit="egress")
    make_kind(conn, "email_send", max_rate_per_tenant="3/s")
    for tenant_id, name, settings in [
        (acme, "outbox_dispatch", '{"max_running": 0, "rps": 0.5}'),
        (globex, "outbox_dispatch", '{"max_running": 2}'),
        (globex, "egress", '{"max_running": 0}'),
        (globex, "email_send", '{"max_running": 0}'),  # which has always held
        (acme, "reindex", '{"rps": 1}'),
    ]:
        call(conn, "set_tenant_limit", tenant_id=tenant_id, job_kind=name, settings=settings)
    names = [f"t{number:02}" for number in range(23)]
    for name in names:
        call(conn, "set_default_rate_limits", tenant_id=make_tenant(conn, name), kinds=["email_send"])
    for metadata in "[]", '{"rate_limit": 5}', '{"rate_limit": {"email_send": {"rps": "many"}}}':
        conn.execute("update mdm.aa_tenant set metadata = %s where id = %s", [metadata, make_tenant(conn)])

    first_names = ", ".join(f'"{name}"' for name in names[:20])
    expected = [
        'webhook posts: outbox_dispatch has a hold for "Acme"',
        'webhook posts: outbox_dispatch has a rate of 0.5/s for "Acme"',
        r'webhook posts: the shared limit egress has a hold for "Globex\nInc."',
        "webhook posts: the shared limit egress has max_rate 100/s",
        f"mail recipients: email_send has a rate of 10/s for {first_names} and 3 more",
        "mail recipients: email_send has max_rate_per_tenant 3/s",
    ]
    assert listed(dsn, "--check") == expected
    assert listed(dsn) == expected
    assert listed(dsn, "--check") == []


@pytest.mark.parametrize("release", [FIRST], indirect=True)
def test_rates_of_the_first_release_are_listed(server_of, release, connect):
    dsn = server_of(release, "migrate").dsn()
    conn = connect(dsn=dsn)
    make_tenant(conn, "Acme")
    conn.execute("""update mdm.aa_tenant set metadata = '{"rate_limit": {"email_send": {"rps": 2, "burst": 2}}}'""")
    assert listed(dsn, "--check") == ['mail recipients: email_send has a rate of 2/s for "Acme"']
