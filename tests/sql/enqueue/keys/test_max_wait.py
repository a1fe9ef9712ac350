"""Updates postpone a debounced job by at most max_wait, counted from its first enqueue."""

from datetime import timedelta

import pytest
from psycopg.types.json import Jsonb

from factories.jobs import call, claim, claim_one, ids, job, make_kind, refused, value
from incli import run
from jobrunner import Jobs

KIND = "refresh"
DEBOUNCED = {"job_kind": KIND, "idempotency_key": "k", "on_conflict": "update", "available_at": "in 30m"}

pytestmark = pytest.mark.usefixtures("kind")


def debounce(conn, **given):
    [row] = call(conn, "enqueue_jobs", jobs=Jsonb([DEBOUNCED | {"max_wait": "1h"} | given]))
    return row["job_id"]


def backdate(conn, minutes):
    conn.execute("update mdm.aa_job set created_at = created_at - %s", [timedelta(minutes=minutes)])


def minutes_to_start(conn, job_id):
    query = "select round(extract(epoch from available_at - now()) / 300) * 5 from mdm.aa_job where id = %s"
    return value(conn, query, job_id)


def test_updates_move_the_start_up_to_the_bound(conn, connect):
    producer = connect(role="mdm_producer")
    job_id = debounce(producer)
    starts = []
    for number in range(4):
        backdate(conn, 20)
        assert debounce(producer, payload={"number": number}) == job_id
        starts.append(minutes_to_start(conn, job_id))
    assert starts == [30, 20, 0, -20]
    assert claim_one(conn, KIND)["payload"] == {"number": 3}

    successor = debounce(producer)
    assert (successor > job_id, minutes_to_start(conn, successor)) == (True, 30)


def test_first_enqueue_has_the_bound_too(conn):
    assert minutes_to_start(conn, debounce(conn, max_wait="10m")) == 10


def test_update_without_a_time_or_a_bound_behaves_as_usual(conn):
    job_id = debounce(conn)
    backdate(conn, 120)
    assert minutes_to_start(conn, debounce(conn, available_at=None)) == 30
    assert minutes_to_start(conn, debounce(conn, available_at="in 5h", max_wait=None)) == 300
    assert ids(claim(conn, KIND)) == []
    assert minutes_to_start(conn, debounce(conn)) == -60
    assert ids(claim(conn, KIND)) == [job_id]


def test_expiry_counts_from_the_bound(conn):
    make_kind(conn, KIND, expires_after="10 minutes")
    job_id = debounce(conn)
    backdate(conn, 120)
    debounce(conn)
    assert (claim(conn, KIND), job(conn, job_id)["status"]) == ([], "failed")


@pytest.mark.parametrize(
    "given", [{"idempotency_key": None}, {"on_conflict": None}, {"max_wait": "0s"}, {"max_wait": "long"}], ids=str
)
def test_unusable_bound_is_refused(conn, given):
    with refused("MJ005", match="max_wait"):
        debounce(conn, **given)


def test_python_and_the_command_line_pass_the_bound(conn, dsn):
    refresh = Jobs().handler(KIND)(lambda: None)
    job_id = refresh.options(key="k", on_conflict="update", at="2h", max_wait="1h").enqueue(conn)
    assert minutes_to_start(conn, job_id) == 60
    options = ["--key", "k", "--on-conflict", "update", "--at", "2h", "--max-wait", "90m"]
    assert run(dsn, "enqueue", KIND, *options)[:2] == (0, f"{job_id}\n")
    assert minutes_to_start(conn, job_id) == 90
