"""A suppression holds whatever its capitals or white space, and a long list has an index or stops the installer."""

import pytest

from factories.jobs import call, claim_one, make_tenant, value
from factories.mails import suppress
from hostplatform.manual import statements_of
from jobrunner import schema
from jobrunner.errors import SchemaError

USUAL = ["{}", "{} ", " {}", " {} ", "{}  ", "{}\t", "\t{}", "{}\n", "{}\r", "{}\r\n", "{}\u00a0", "\u200b{}"]
USUAL += ["{} \n", "{} \r\n", " {}\n", "{}   "]
UNUSUAL = ["   {}\t \n", "\ufeff{}\u200e", "\u202a{}\u202c\u3000"]
BEHIND = "create table mdm.blocked (tenant_id uuid, email text, lifted_at timestamptz);"
VIEW = BEHIND + "create view mdm.aa_email_suppression as select tenant_id, {} as address from mdm.blocked b"
TABLE = "create table mdm.aa_email_suppression (tenant_id uuid, address {});"
INTO_TABLE, INTO_BLOCKED = "mdm.aa_email_suppression (address)", "mdm.blocked (email)"
LISTS = {
    "plain index": (TABLE.format("text") + "create index on mdm.aa_email_suppression (address)", INTO_TABLE),
    "policies": (
        TABLE.format("varchar(200)")
        + """alter table mdm.aa_email_suppression enable row level security;
        create policy own on mdm.aa_email_suppression using (tenant_id = current_setting('app.tenant')::uuid);
        create function mdm.tenant_setting() returns text return null;
        create policy mdm_jobs on mdm.aa_email_suppression to mdm_owner using (true)""",
        INTO_TABLE,
    ),
    "view": (VIEW.format("email") + " where lifted_at is null", INTO_BLOCKED),
    "lower-case view": (
        VIEW.format("lower(email)") + "; create index on mdm.blocked (tenant_id, lower(email))",
        INTO_BLOCKED,
    ),
}
ROWS_READ = """select sum(pg_stat_get_xact_tuples_returned(oid) + pg_stat_get_xact_tuples_fetched(oid))
    from pg_class where relname ~ 'blocked|suppression'"""


def decisions(conn, tenant, addresses):
    call(conn, "send_email", tenant_id=tenant, to=addresses, subject="Hello", text="Hello")
    job = claim_one(conn, "email_send")
    mail = {"job_id": job["id"], "lease_no": job["lease_no"], "subject": "Hello", "provider": "smtp", "domain": "x.org"}
    return [call(conn, "mark_email", **mail, recipient=address)[0]["decision"] for address in addresses]


def assert_suppresses(conn, into, paddings):
    for number, padding in enumerate(paddings):
        conn.execute(f"insert into {into} values (%s)", [padding.format(f"Ida{number}@Example.org")])
    conn.execute(f"insert into {into} values ('émile@example.org'), ('bob@example.org.uk')")
    listed = [f"iDA{number}@example.ORG" for number in range(len(paddings))]
    with conn.transaction():
        before = value(conn, ROWS_READ)
        found = decisions(conn, make_tenant(conn), [*listed, "mile@example.org", "bob@example.org"])
        assert value(conn, ROWS_READ) - before < 100
    assert found == ["suppressed"] * len(listed) + ["send"] * 2


def replace_list(conn, definition, into, entries=2000):
    conn.execute(
        f"drop table mdm.aa_email_suppression; {definition}; grant select on mdm.aa_email_suppression to mdm_owner"
    )
    conn.execute(f"insert into {into} select n || '@example.org' from generate_series(1, {entries}) n")


def test_stand_in_suppresses_every_spelling(conn):
    assert_suppresses(conn, INTO_TABLE, USUAL + UNUSUAL)


def test_listed_mail_shows_the_reason_of_a_pasted_entry(conn, tenant):
    suppress(conn, tenant, "Ada@Example.org\n", "complaint")
    assert decisions(conn, tenant, ["ada@example.org"]) == ["suppressed"]
    assert value(conn, "select suppression from mdm.list_emails('ada@example.org')") == "complaint"


def test_lower_case_view_with_its_index_needs_no_step(fresh_dsn, connect, caplog):
    conn = connect(dsn=fresh_dsn)
    replace_list(conn, VIEW.format("lower(b.email)") + "; create index on mdm.blocked (lower(email))", INTO_BLOCKED)
    schema.check(fresh_dsn)
    assert "suppression" not in caplog.text
    assert_suppresses(conn, INTO_BLOCKED, USUAL)


@pytest.mark.slow
@pytest.mark.parametrize("name", LISTS)
def test_long_list_stops_an_upgrade_until_it_has_the_printed_index(fresh_dsn, connect, caplog, name):
    conn = connect(dsn=fresh_dsn)
    definition, into = LISTS[name]
    replace_list(conn, definition, into)
    with pytest.raises(SchemaError, match="each mail reads the whole list") as raised:
        schema.migrate(fresh_dsn)
    [index] = statements_of(raised.value)
    conn.execute(index)
    schema.check(fresh_dsn)
    assert "suppression" not in caplog.text
    assert_suppresses(conn, into, USUAL if name == "lower-case view" else USUAL + UNUSUAL)


def test_short_list_only_gets_the_advice(fresh_dsn, connect, caplog):
    replace_list(connect(dsn=fresh_dsn), *LISTS["plain index"], entries=3)
    schema.check(fresh_dsn)
    assert "create index concurrently on mdm.aa_email_suppression (lower(" in caplog.text


@pytest.mark.slow
def test_view_of_two_tables_needs_an_index_on_each(fresh_dsn, connect):
    conn = connect(dsn=fresh_dsn)
    view = VIEW.format("lower(email)") + " union all select null, email from mdm.blocked_too"
    replace_list(conn, f"create table mdm.blocked_too (email text); {view}", INTO_BLOCKED)
    for table, column in ("blocked", "lower(email)"), ("blocked_too", "email"):
        with pytest.raises(SchemaError, match="each table or partition behind it") as raised:
            schema.check(fresh_dsn)
        expression = str(raised.value).partition("an index on ")[2].partition(".\n")[0]
        conn.execute(f"create index on mdm.{table} ({expression.replace('ADDRESS', column)})")
    schema.check(fresh_dsn)
    assert_suppresses(conn, "mdm.blocked_too (email)", USUAL + UNUSUAL)
