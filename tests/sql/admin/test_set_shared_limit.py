"""Creating, declaring, joining, overriding and dropping shared limits."""

import pytest

from factories.jobs import KIND, call, heard, make_kind, make_tenant, refused, rows, snapshot, value
from jobrunner.model.settings import LimitSettings

ALL = {"max_running": 9, "max_rate": "9/s", "burst": 3}
ALL |= {"max_running_per_tenant": 2, "max_rate_per_tenant": "2/s", "burst_per_tenant": 40}
ALL |= {"max_rate_per_lock_key": "1/s", "burst_per_lock_key": 5}


def set_limit(conn, name="api", **settings):
    call(conn, "set_shared_limit", name=name, settings=settings)


def declare(conn, mode="deploy", **settings):
    found = call(conn, "declare_shared_limit", name="api", settings=settings, mode=mode)
    return [" ".join(filter(None, row.values())) for row in found]


def override(conn, tenant_id, name="api", **settings):
    call(conn, "set_tenant_limit", tenant_id=tenant_id, job_kind=name, settings=settings)


def shown(conn):
    [row] = rows(conn, "select * from mdm.v_job_shared_limit")
    return {name: found for name, found in row.items() if found and name != "name"}


def overrides(conn):
    return [tuple(row.values())[2:] for row in call(conn, "tenant_limits")]


@pytest.fixture
def notices(conn):
    found = []

    def note(notice):
        found.append(notice.message_primary)

    conn.add_notice_handler(note)
    yield found
    conn.remove_notice_handler(note)


def test_only_the_given_settings_change(conn):
    assert ALL.keys() == LimitSettings.__annotations__.keys()
    set_limit(conn, **ALL)
    make_kind(conn, "b", shared_limit="api")
    make_kind(conn, "a", shared_limit="api")
    set_limit(conn, max_rate="100/min", max_running=None)
    expected = {**ALL, "job_kinds": ["a", "b"], "max_rate": "100/m"}
    del expected["max_running"]
    assert shown(conn) == expected
    logged = rows(conn, "select object_type, payload from mdm.aa_audit_log where object_id = 'api' order by id")
    assert logged[-1] == {"object_type": "shared_limit", "payload": {"max_rate": "100/min", "max_running": "null"}}


@pytest.mark.parametrize(
    "bad",
    [
        {"max_running": 0},
        {"max_running": 2**31},
        {"max_running_per_tenant": "many"},
        {"burst": 1_000_001},
        {"burst_per_tenant": 1.5},
        {"burst": True},
        {"max_rate": "0/s"},
        {"max_rate_per_tenant": 5},
        {"priority": 1},
        {"shared_limit": "other"},
    ],
    ids=str,
)
@pytest.mark.parametrize("function", ["set_shared_limit", "declare_shared_limit"])
def test_bad_setting_is_named_and_creates_nothing(conn, function, bad):
    with refused("MJ005", match=f"shared limit api: {next(iter(bad))}"):
        call(conn, function, name="api", settings=bad)
    assert rows(conn, "select from mdm.aa_job_shared_limit") == []


@pytest.mark.parametrize("name", [None, "", "two words", "x" * 201])
def test_bad_name_is_refused(conn, name):
    with refused("MJ005", match="not a valid name"):
        set_limit(conn, name)


def test_settings_must_be_an_object(conn):
    with refused("MJ005", match="not a JSON object"):
        conn.execute("select mdm.set_shared_limit('api', '[]')")


@pytest.mark.parametrize("bad", [{"shared_limit": "typo"}, {"burst": 0}, {"burst_per_tenant": 1_000_001}], ids=str)
def test_bad_setting_of_a_kind_names_the_kind(conn, bad):
    with refused("MJ005", match="bad setting for kind sms"):
        make_kind(conn, "sms", **bad)


@pytest.mark.parametrize("function", ["set_job_kind", "register_job_kind", "declare_job_kind"])
def test_kind_and_limit_cannot_have_one_name(conn, function):
    set_limit(conn, max_running=1)
    with refused("MJ005", match="api is the name of a shared limit"):
        call(conn, function, job_kind="api")
    with refused("MJ005", match=f"{KIND} is the name of a kind"):
        set_limit(conn, KIND)
    assert shown(conn) == {"max_running": 1}


def test_an_older_snapshot_can_change_a_limit_but_not_create_one(conn):
    set_limit(conn)
    with refused("MJ007", match="READ COMMITTED"), conn.transaction():
        conn.execute("set transaction isolation level repeatable read")
        set_limit(conn, max_running=1)
        set_limit(conn, "new")


def test_joining_and_new_concurrency_limits_note_their_time(conn):
    def moves(change, table="aa_job_shared_limit"):
        query = f"select max(limits_set_at) from mdm.{table}"
        before = value(conn, query)
        change()
        return value(conn, query) != before

    assert moves(lambda: set_limit(conn, max_running=1))
    assert not moves(lambda: set_limit(conn, max_running=1, max_rate="1/s"))
    assert moves(lambda: make_kind(conn, KIND, shared_limit="api"))
    assert moves(lambda: override(conn, make_tenant(conn), max_running=1))
    assert moves(lambda: make_kind(conn, KIND, shared_limit=None), "aa_job_kind")


def test_changes_wake_the_runners_of_the_members(conn, connect):
    set_limit(conn, max_running=1)
    for kind in ("a", "b"):
        make_kind(conn, kind, shared_limit="api")
    tenant, listener = make_tenant(conn), connect()
    conn.execute("select mdm.announce_runner('r1', array['a'], null, true)")
    listener.execute("listen mdm_jobs")
    set_limit(conn, max_running=2)
    assert heard(conn, listener) == ["a"]
    override(conn, tenant, max_running=2)
    assert heard(conn, listener) == ["a"]
    make_kind(conn, "b", shared_limit=None)
    assert heard(conn, listener) == ["a"]


def test_deployment_applies_what_the_code_changed_and_keeps_overrides(conn):
    assert declare(conn, max_rate="9/s", burst=1, max_running=5) == ["registered"]
    set_limit(conn, max_running=2)
    before = snapshot(conn)
    assert declare(conn, max_rate="9/second", burst=1, max_running=5) == ["overridden max_running 2"]
    assert snapshot(conn) == before
    assert declare(conn, max_rate="20/s") == ["changed burst", "changed max_rate 20/s"]
    assert shown(conn) == {"max_running": 2, "max_rate": "20/s"}
    assert declare(conn, "overwrite", max_running=5, max_rate="20/s") == ["changed max_running 5"]


def test_an_old_runner_reverts_nothing_but_a_rollback_does(conn):
    declare(conn, max_running=1)
    declare(conn, "start", max_running=2)
    assert declare(conn, "start", max_running=1) == ["superseded"]
    assert shown(conn) == {"max_running": 2}
    assert declare(conn, max_running=1) == ["changed max_running 1"]


def test_tenant_override_starts_from_the_limits_own_values(conn, notices):
    tenant = make_tenant(conn)
    set_limit(conn, max_rate_per_tenant="2/s", burst_per_tenant=40)
    override(conn, tenant, rps=4, max_running=3)
    assert overrides(conn) == [("api", 3, 4, 40)]
    override(conn, tenant, rps=None, max_running=None)
    assert overrides(conn) == []
    override(conn, tenant, burst=80)
    make_kind(conn, KIND, max_rate_per_tenant="1/s", burst_per_tenant=1)
    override(conn, tenant, KIND, rps=5)
    assert sorted(overrides(conn)) == sorted([("api", None, 2, 80), (KIND, None, 5, 1)])
    assert notices == []


def test_joining_keeps_own_limits_of_tenants_and_names_those_that_it_caps(conn, notices):
    make_kind(conn, KIND, max_rate_per_tenant="1/s")
    set_limit(conn, max_rate_per_tenant="2/s", max_running_per_tenant=2)
    own = {"Slow": {"rps": 1}, "Even": {"rps": 2}, "Fast": {"rps": 5}, "Wide": {"max_running": 3}, "Paid": {"rps": 5}}
    tenants = {name: make_tenant(conn, name) for name in own}
    make_tenant(conn, "Broken", {"rate_limit": {KIND: {"rps": "fast"}}})
    for name, settings in own.items():
        override(conn, tenants[name], KIND, **settings)
    override(conn, tenants["Paid"], rps=5)
    before = overrides(conn)
    make_kind(conn, KIND, shared_limit="api")
    assert overrides(conn) == before
    override(conn, tenants["Slow"], KIND, rps=3)
    set_limit(conn, max_running_per_tenant=3)
    capped = f"shared limit api is lower than the own limits for {KIND} of "
    assert notices == [capped + "Fast, Wide", capped + "Slow", capped + "Fast, Slow"]
    [outcome] = call(conn, "declare_job_kind", job_kind=KIND)
    assert (outcome["outcome"], outcome["value"]) == ("capped", capped + "Fast, Slow")


def test_new_tenant_gets_no_default_rate_for_a_kind_that_shares_one(conn):
    set_limit(conn, max_rate_per_tenant="50/s")
    make_kind(conn, "sync", tenant_required=True, shared_limit="api")
    tenant = make_tenant(conn)
    call(conn, "set_default_rate_limits", tenant_id=tenant)
    call(conn, "set_default_rate_limits", tenant_id=tenant, kinds=["api"])
    assert {"api", "sync"} & {row[0] for row in overrides(conn)} == {"api"}


def test_dropped_limit_leaves_nothing_to_a_later_one(conn):
    tenant = make_tenant(conn)
    declare(conn, max_running=1)
    declare(conn, max_running=2)
    make_kind(conn, KIND, shared_limit="api")
    override(conn, tenant, rps=1, max_running=0)
    override(conn, tenant, KIND, rps=1)
    with refused("MJ004", match=f"still has members: {KIND}"):
        call(conn, "drop_shared_limit", name="api")
    with refused("MJ003"):
        call(conn, "drop_shared_limit", name=KIND)
    make_kind(conn, KIND, shared_limit=None)
    call(conn, "drop_shared_limit", name="api")
    assert declare(conn, "start", max_running=1) == ["registered"]
    assert overrides(conn) == [(KIND, None, 1, 20)]
