"""The rule about policies on the platform's tables agrees with what PostgreSQL lets our owner do."""

import re
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from factories.jobs import call, claim, enqueue, make_kind, make_tenant, refused, rows, value
from installed import bind_to_tenant
from runnerkit import eventually

# The shared database keeps nothing of this: each test rolls it back.
TABLE = """
    create role test_group role mdm_owner;
    create role test_other;
    create table mdm.note (n int);
    insert into mdm.note values (1), (2);
    grant all on mdm.note to mdm_owner, test_other;
    alter table mdm.note enable row level security;"""
OPEN = "create policy open on mdm.note to mdm_owner using (true);"
SOME = "create policy narrow on mdm.note"
RESTRICT = f"{OPEN} {SOME} as restrictive"
AS_VIEW = """
    alter table mdm.note rename to base;
    create view mdm.note {} as select n from mdm.base;
    grant all on mdm.note to mdm_owner;
    alter view mdm.note owner to test_other;"""
PARTITIONED = """
    alter table mdm.note rename to part;
    create table mdm.note (n int) partition by range (n);
    alter table mdm.note attach partition mdm.part default;
    grant all on mdm.note to mdm_owner;"""
POLICIES = {
    "no policy": "",
    "disabled": f"{SOME} using (n = 1); alter table mdm.note disable row level security",
    "some rows": f"{SOME} using (n = 1)",
    "ours too": f"{OPEN} {SOME} using (n = 1)",
    "for everybody": f"{SOME} using (true)",
    "for a group of ours": f"{SOME} to test_group using (true)",
    "for two roles, with a check": f"{SOME} to test_other, mdm_owner using (true) with check (true)",
    "false": f"{SOME} using (false)",
    "false check": f"{SOME} using (true) with check (false)",
    "for another role": f"{SOME} to test_other using (true)",
    "our name is taken": "create policy mdm_jobs on mdm.note using (n = 1)",
    "select": f"{SOME} for select using (true)",
    "insert": f"{SOME} for insert with check (true)",
    "update without select": f"{SOME} for update using (true)",
    "delete": f"{SOME} for delete using (true); create policy reads on mdm.note for select using (true)",
    "narrow check": f"{SOME} using (true) with check (n = 1)",
    "check alone": f"{SOME} with check (true)",
    "restrictive alone": f"{SOME} as restrictive using (true)",
    "restrictive": f"{RESTRICT} using (n = 1)",
    "restrictive but true": f"{RESTRICT} using (true)",
    "restrictive for a group of ours": f"{RESTRICT} to test_group using (n = 1)",
    "restrictive for another role": f"{RESTRICT} to test_other using (n = 1)",
    "restrictive update": f"{RESTRICT} for update using (n = 1)",
    "restrictive delete": f"{RESTRICT} for delete using (n = 1)",
    "restrictive check": f"{RESTRICT} with check (n = 1)",
    "we own it": "alter table mdm.note owner to mdm_owner",
    "our group owns it": "alter table mdm.note owner to test_group",
    "forced": "alter table mdm.note owner to mdm_owner, force row level security",
    "bypassed": "alter role mdm_owner bypassrls",
    "view of a stranger": OPEN + AS_VIEW.format(""),
    "view of the owner": "alter table mdm.note owner to test_other;" + AS_VIEW.format(""),
    "view of the forced owner": "alter table mdm.note owner to test_other, force row level security;"
    + AS_VIEW.format(""),
    "invoker view": "alter table mdm.note owner to test_other;" + AS_VIEW.format("with (security_invoker)"),
    "open invoker view": OPEN + AS_VIEW.format("with (security_invoker)"),
    "view of a view": AS_VIEW.format("")
    + "alter view mdm.note rename to inside; create view mdm.note as table mdm.inside; grant all on mdm.note to public",
    "policy of a partition": PARTITIONED,
    "policy of a parent": PARTITIONED + "alter table mdm.note enable row level security",
}
# Each handles two rows, unless a policy interferes.
STATEMENTS = {
    "select": "select from mdm.note",
    "insert": "insert into mdm.note values (1), (2)",
    "update": "update mdm.note set n = n",
    "delete": "delete from mdm.note where n > 0",
}
HIDE_BINDINGS = "create policy narrow on mdm.aa_principal_tenant as restrictive using (false)"


def reaches_all_rows(conn, command):
    try:
        with conn.transaction(force_rollback=True):
            conn.execute("set local role mdm_owner")
            return conn.execute(STATEMENTS[command]).rowcount == 2
    except psycopg.errors.InsufficientPrivilege:
        return False


def remedy(conn, command):
    """Return the statements that the check asks for, or None if it passes."""
    try:
        with conn.transaction():
            call(conn, "require_visible_rows", **{command: ["note"]})
    except psycopg.Error as error:
        if error.sqlstate != "MJ007":
            raise
        # The policy for one of the application's own roles is in the manual instead, after its price.
        if own_role := re.search(r"hides rows of (\S+) from (\S+) \(needs: a policy", error.diag.message_primary):
            return "create policy from_manual on {} to {} using (true)".format(*own_role.groups())
        return error.diag.message_hint.partition(": ")[2]
    return None


@pytest.mark.parametrize("policies", POLICIES)
def test_check_refuses_exactly_where_rows_are_out_of_reach_and_its_remedy_works(conn, policies):
    with conn.transaction(force_rollback=True):
        conn.execute(TABLE + POLICIES[policies])
        for command in STATEMENTS:
            with conn.transaction(force_rollback=True):
                statements = remedy(conn, command)
                assert (statements is None) == reaches_all_rows(conn, command), command
                if statements:
                    conn.execute(statements.replace("<roles that do not include mdm_owner>", "test_other"))
                    assert remedy(conn, command) is None
                    assert reaches_all_rows(conn, command)


@pytest.mark.parametrize(
    "policies", ["ours too", "for everybody", "for a group of ours", "for two roles, with a check"]
)
def test_every_spelling_of_an_open_policy_takes_the_shortcut(conn, policies):
    with conn.transaction(force_rollback=True):
        conn.execute(f"{TABLE} {POLICIES[policies]}; set local role mdm_owner")
        assert value(conn, "select mdm._has_our_policy('mdm.note')")


@pytest.fixture
def secured(connect, fresh_dsn):
    """A database whose bindings have our policy, with a job that the bound monitor must not see."""
    conn = connect(dsn=fresh_dsn)
    enqueue(conn, "cleanup_jobs", tenant_id=make_tenant(conn))
    bind_to_tenant(conn, "test_mdm_monitor", make_tenant(conn))
    conn.execute("""
        alter table mdm.aa_principal_tenant enable row level security;
        create policy mdm_jobs on mdm.aa_principal_tenant to mdm_owner using (true)""")
    return conn


def test_bound_login_sees_nothing_through_a_policy_that_it_has_waited_for(secured, connect, fresh_dsn):
    monitor = connect(role="mdm_monitor", dsn=fresh_dsn)
    assert rows(monitor, "select from mdm.v_job") == []
    with ThreadPoolExecutor() as pool:
        with secured.transaction():
            secured.execute(HIDE_BINDINGS)
            seen = pool.submit(rows, monitor, "select from mdm.v_job")
            eventually(lambda: rows(secured, "select from pg_locks where not granted"))
        with refused("MJ007", match="the restrictive policy narrow hides rows of mdm.aa_principal_tenant"):
            seen.result()


def test_bound_login_sees_nothing_through_a_policy_that_is_newer_than_its_snapshot(secured, connect, fresh_dsn):
    monitor = connect(role="mdm_monitor", dsn=fresh_dsn)
    monitor.execute("set default_transaction_isolation = 'repeatable read'")
    assert rows(monitor, "select from mdm.v_job") == []
    monitor.execute("begin; select 1")
    secured.execute(HIDE_BINDINGS)
    with refused("40001", match="a policy on mdm.aa_principal_tenant has changed"):
        monitor.execute("select from mdm.v_job")


def test_policy_cannot_change_between_the_check_and_the_commit(conn, connect):
    with conn.transaction():
        call(conn, "require_visible_rows", select=["aa_tenant"])
        with refused("55P03"):
            connect().execute("set lock_timeout = 1; alter table mdm.aa_tenant enable row level security; select 1 / 0")


def test_claim_does_not_overlook_the_rate_of_a_hidden_tenant(conn):
    tenant = make_tenant(conn, metadata={"rate_limit": {"shared": {"rps": 0, "burst": 1}}})
    conn.execute("""select mdm.set_shared_limit('shared', '{"max_running": 9}')""")
    for kind in make_kind(conn, "limited", shared_limit="shared"), make_kind(conn, "plain"):
        enqueue(conn, kind, tenant_id=tenant)
    with conn.transaction(force_rollback=True):
        # Forced, because without roles the table has our owner.
        conn.execute("alter table mdm.aa_tenant enable row level security, force row level security")
        assert len(claim(conn, "plain")) == 1
        with refused("MJ007", match="hides rows of mdm.aa_tenant"):
            claim(conn, "limited")


def test_bindings_behind_an_invoker_view_are_refused_because_each_login_would_see_its_own(conn):
    with conn.transaction(force_rollback=True):
        conn.execute("""
            alter table mdm.aa_principal_tenant rename to binding;
            alter table mdm.binding enable row level security;
            create policy mdm_jobs on mdm.binding to mdm_owner using (true);
            create view mdm.aa_principal_tenant with (security_invoker) as table mdm.binding;
            grant select on mdm.aa_principal_tenant to mdm_owner""")
        with refused(
            "MJ007", match="the view mdm.aa_principal_tenant lets row-level security hide rows of mdm.binding"
        ):
            value(conn, "select mdm.require_isolation()")
