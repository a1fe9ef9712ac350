"""Commands and pages work whatever styles the database has for times, and whatever times it has stored."""

from contextlib import closing
from datetime import UTC, datetime, timedelta

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

import incli
from browser import ADMIN, PAGES, Browser, serving
from factories.jobs import rows, value
from hosts import PREFIX, in_fastapi, staff
from jobrunner.admin.display_times import EARLIEST, LATEST, DisplaySession
from jobrunner.db.call import Call
from jobrunner.db.connect import Target
from servers.cluster import make_logins, running_server
from servers.pgbouncer import pgbouncer, through
from twins import story
from twins.story import US

pytestmark = pytest.mark.slow

ODD_STYLES = ("datestyle = 'German'", "intervalstyle = iso_8601")
STYLES = "select current_setting('datestyle') || ' ' || current_setting('intervalstyle')"
# The times that users choose. Each table has the rows of `story.everything`.
CHOSEN_TIMES = (
    "update mdm.aa_job_kind set paused_until = %s",
    "update mdm.aa_job set available_at = %s where status = 'pending' and available_at < '9999-01-01'",
    "update mdm.aa_job_wait set deadline = %s",
    "update mdm.aa_job_schedule set next_at = %s",
    "update mdm.aa_webhook_endpoint set paused_until = %s",
    "update mdm.aa_webhook_delivery set available_at = %s",
    "update mdm.aa_outbox_event set created_at = %s",
)


@pytest.fixture(scope="module")
def server():
    with running_server(migrated=True) as found:
        with psycopg.connect(found.dsn(), autocommit=True) as conn:
            make_logins(conn)
            conn.execute("grant mdm_monitor to test_mdm_admin")
            conn.execute("insert into mdm.aa_principal (name, role_name) values ('me', session_user)")
            story.set_stage(conn)
            story.everything(conn, US)
            story.lately(conn, US)
        yield found


@pytest.fixture
def owner(server):
    with psycopg.connect(server.dsn(), autocommit=True) as conn:
        yield conn
        conn.execute("alter database mdm reset all; alter role test_mdm_admin reset all")


def set_for_database(conn, *settings):
    for setting in settings:
        conn.execute(f"alter database mdm set {setting}")


def sample_ids(conn):
    """Return a job of each sort, the endpoints, and an import."""
    jobs = """
        select distinct on (status, w.job_id is null, job_kind in ('flow', 'email_send'), job_kind = 'cooled') id
        from mdm.aa_job j left join mdm.aa_job_wait w on w.job_id = j.id"""
    endpoints, imports = "select id from mdm.aa_webhook_endpoint", "select id from mdm.aa_import limit 1"
    return ([str(row["id"]) for row in rows(conn, query)] for query in (jobs, endpoints, imports))


def failed_commands(conn, dsn):
    jobs, endpoints, imports = sample_ids(conn)
    commands = [
        *("status", "kinds", "kinds --json", "top", "cool-downs", "limit capped", "doctor", "imports list"),
        *("jobs list", "jobs list --status pending --json", "jobs search ours", "dlq list", "webhooks list"),
        *("webhooks dead", *(f"webhooks deliveries {each}" for each in endpoints)),
        *(f"{command} {each}" for each in jobs for command in ("jobs show", "explain")),
        *(f"imports show {each}" for each in imports),
    ]
    results = {command: incli.run(dsn, *command.split()) for command in commands}
    return {command: err for command, (code, _, err) in results.items() if code and "failed checks" not in err}


def failed_pages(conn, browser, root=""):
    jobs, endpoints, _ = sample_ids(conn)
    dead = value(conn, "select min(id) from mdm.aa_job where status = 'dlq'")
    paths = [
        f"/act/replay?job_id={dead}",  # its rollback resets the session
        *PAGES,
        *("/kinds/cooled", "/limits/api", "/jobs?status=pending", "/jobs?q=ada@example.org", f"/tenants?q={US.id}"),
        *(f"/jobs/{each}" for each in jobs),
        *(f"/webhooks/{each}" for each in endpoints),
    ]
    statuses = {path: browser.client.get(root + path, follow_redirects=True).status_code for path in paths}
    return {path: status for path, status in statuses.items() if status != 200}


def test_commands_and_dashboards_work_with_other_styles(server, owner, tmp_path):
    set_for_database(owner, *ODD_STYLES)
    dsn = server.dsn()
    assert failed_commands(owner, dsn) == {}
    with serving(dsn, changes=True, trusting=True) as address:
        assert failed_pages(owner, Browser(address).log_in(ADMIN)) == {}
    with in_fastapi(make_conninfo(dsn, user=ADMIN)) as address:
        assert failed_pages(owner, staff(address), PREFIX) == {}
    spare = value(owner, "select id from mdm.aa_job where status = 'dlq' order by id offset 1 limit 1")
    for command in ("migrate --check", "pause idle --until 1h", "resume idle", f"dlq replay {spare} --yes"):
        code, _, err = incli.run(dsn, *command.split())
        assert code == 0, err


def test_pooler_keeps_its_styles_and_a_login_with_the_defaults_works(server, owner):
    set_for_database(owner, *ODD_STYLES)
    admin = make_conninfo(server.dsn(), user=ADMIN)
    with pgbouncer(server, servers=1) as port:
        pooled = through(admin, port)
        for command in ("kinds", "jobs list"):
            code, _, err = incli.run(pooled, *command.split())
            assert code == 1
            assert "connection-poolers.md#date-and-interval-styles" in err
        with in_fastapi(pooled) as address:
            assert "#date-and-interval-styles" in staff(address).get(f"{PREFIX}/jobs").text
        assert incli.run(pooled, "resume", "idle")[0] == 0  # it reads no time
        with psycopg.connect(pooled, autocommit=True) as neighbour:
            assert value(neighbour, STYLES) == "German, DMY iso_8601"

        owner.execute("alter role test_mdm_monitor set datestyle = 'ISO, DMY'")
        owner.execute("alter role test_mdm_monitor set intervalstyle = postgres")
        monitor = through(make_conninfo(admin, user="test_mdm_monitor"), port)
        for command in ("status", "jobs list", "imports list"):
            code, _, err = incli.run(monitor, *command.split())
            assert code == 0, err
        with in_fastapi(monitor) as address:
            assert "ours" in staff(address).text(f"{PREFIX}/jobs")


@pytest.mark.parametrize(
    ("time", "zone"),
    [
        ("9999-12-31 23:59:59Z", "Europe/Berlin"),
        ("10000-01-01 03:00:00Z", "America/New_York"),
        ("infinity", "UTC"),
        ("-infinity", "UTC"),
    ],
)
def test_times_beyond_the_range_of_python_break_no_command_or_page(server, owner, time, zone):
    set_for_database(owner, f"timezone = '{zone}'")
    for update in CHOSEN_TIMES:
        owner.execute(update, [time])
    assert failed_commands(owner, server.dsn()) == {}
    with in_fastapi(make_conninfo(server.dsn(), user=ADMIN)) as address:
        assert failed_pages(owner, staff(address), PREFIX) == {}


@pytest.mark.quick
@pytest.mark.parametrize("style", ["German", "SQL,MDY", "Postgres,DMY"])
def test_session_reads_what_psycopg_reads_by_default_and_the_nearest_value_otherwise(dsn, conn, style):
    ordinary = """
        select '2030-02-01 10:00:00.25Z'::timestamptz, '1800-01-01Z'::timestamptz, '0'::interval,
          '{1 day,-00:00:01.5,1 year 2 mons -3 days +04:05:06.000007,-1 mon,100000 hours}'::interval[]"""
    extreme = """
        select '9999-12-31 23:59:59Z'::timestamptz, '200000-01-01'::timestamptz, '0001-01-01 00:00+01'::timestamptz,
          '0044-03-15 BC'::timestamptz, '178000000 years'::interval"""
    options = f"-c datestyle={style} -c intervalstyle=sql_standard -c timezone=Europe/Berlin"
    with closing(DisplaySession(Target(make_conninfo(dsn, options=options)), "command")) as session:
        assert session.run(Call(ordinary, list)) == conn.execute(ordinary).fetchall()
        session.rollback()
        [found] = session.run(Call(extreme, list))
        assert found == (
            datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC),
            LATEST,
            EARLIEST,
            EARLIEST,
            timedelta(999_999_999),
        )
        assert value(session.connection(), "show datestyle") == ("ISO, MDY" if "MDY" in style else "ISO, DMY")
