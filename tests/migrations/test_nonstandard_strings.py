"""A database in which standard_conforming_strings is off, so that a backslash in any string is an escape."""

import pytest

from factories.jobs import call, claim_one, enqueue, job, make_kind
from incli import run
from installed import dump, install, notices_of


@pytest.mark.parametrize(
    "installer", ["migrate", *(pytest.param(name, marks=pytest.mark.release) for name in ("psql", "plain SQL"))]
)
@pytest.mark.usefixtures("nonstandard_strings")
def test_installation_is_the_usual_one_and_redacts_a_failure(pg_server, empty_dsn, fresh_dsn, connect, installer):
    owner = connect(dsn=empty_dsn)
    owner.execute(f"alter database {owner.info.dbname} set standard_conforming_strings = off")
    conn = connect(dsn=empty_dsn)
    said = notices_of(conn)
    for _ in range(2):  # the second run must recognize the indexes of the first
        if installer == "migrate":
            code, out, err = run(empty_dsn, "migrate")
            assert (code, "lacks an index" in out + err) == (0, False), out + err
        elif installer == "psql":
            install(pg_server.server, empty_dsn)
        else:
            conn.execute(run(empty_dsn, "migrate", "--sql")[1].encode())
    owner.execute(f"alter database {owner.info.dbname} reset all")  # for pg_dump; conn keeps the setting
    assert dump(pg_server.server, empty_dsn) == dump(pg_server.server, fresh_dsn)

    make_kind(conn, "signup", redact=["secret"])
    job_id = enqueue(conn, "signup", {"secret": ['Zoë "Z"', "1+"]})
    error = 'ValueError: Zo\\u00eb \\"Z\\", /?q=Zo%C3%AB+%22Z%22, 1+ of 21+\nLINE 1: select'
    call(conn, "fail_job", job_id=job_id, lease_no=claim_one(conn, "signup")["lease_no"], error=error)
    assert job(conn, job_id)["last_error"] == "ValueError: [redacted], /?q=[redacted], [redacted] of 21+"
    assert said == []
