"""The claim that docs/explanation/claiming.md follows step by step happens as the page says."""

import re
from datetime import UTC, datetime, time, timedelta

from factories.floors import survey
from factories.jobs import claim, claim_one, enqueue, finish, ids, job, make_kind, value
from servers.cluster import ROOT

PAGE = (ROOT / "docs/explanation/claiming.md").read_text(encoding="utf-8")
EXAMPLE = PAGE.partition("## One claim, step by step")[2].partition("\n## ")[0]
LANES = "mdm._due_lanes('{sync,email}', null, clock_timestamp())"
LANES_AS_ON_THE_PAGE = f"""
    select l.job_kind, l.priority::text, to_char(lower(l.times) at time zone 'UTC', 'HH24:MI'), coalesce((
        select to_char(lower(f.times) at time zone 'UTC', 'HH24:MI')
        from unnest(mdm._kind_floors(l.job_kind, mdm._current_horizon())) f
        where l.is_floored and f.priority = l.priority), '')
    from unnest({LANES}) l
    order by l.job_kind, l.priority
"""
FIRST_ROUND = f"select o_ids from mdm._lock_next_jobs({LANES}, 3, 0, '{{}}', null, clock_timestamp(), null)"


def tables():
    """Return the rows of each table in the example, without its heading."""
    return [
        [tuple(cell.strip(" `") for cell in line.split("|")[1:-1]) for line in table.splitlines()[2:]]
        for table in re.findall(r"(?:^\|.*\n)+", EXAMPLE, re.MULTILINE)
    ]


def test_claim_goes_as_the_page_says(conn):
    jobs, lanes = tables()
    today = datetime.now(UTC)
    id_of = {}
    due_at = {}

    def add(number):
        _, kind, priority, due, lock_key, _ = jobs[number - 1]
        if due == "Tomorrow":
            due_at[number] = today + timedelta(days=1)
        else:
            due_at[number] = datetime.combine(today - timedelta(days=1), time.fromisoformat(due), UTC)
        id_of[number] = enqueue(
            conn, kind, priority=int(priority), available_at=due_at[number], lock_key=lock_key or None
        )

    make_kind(conn, "sync")
    make_kind(conn, "email")
    add(1)
    running = claim_one(conn, "sync")
    add(2)
    survey(conn, every_line=True)  # of the lanes, only that of job 2 exists yet and gets a floor
    for number in 3, 4, 5, 6:
        add(number)

    assert conn.execute(LANES_AS_ON_THE_PAGE).fetchall() == lanes
    with conn.transaction(force_rollback=True):
        assert sorted(value(conn, FIRST_ROUND)) == [id_of[2], id_of[3], id_of[4]]
    assert ids(claim(conn, "sync", "email", limit=3)) == [id_of[3], id_of[4], id_of[5]]
    parked = "select due_at from mdm.aa_job where id = %s and available_at = 'infinity'"
    assert value(conn, parked, id_of[2]) == due_at[2]
    assert claim(conn, "sync", "email", limit=3) == []

    finish(conn, running)
    assert job(conn, id_of[2])["available_at"] == due_at[2]
    later = enqueue(conn, "sync", priority=0)
    assert ids(claim(conn, "sync", "email", limit=3)) == [id_of[2], later]
