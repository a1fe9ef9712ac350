"""release_claims: what a worker has claimed and does not know of."""

from factories.jobs import Connection, call, claim, claim_one, enqueue, ids, job, status


def release_claims(conn: Connection, worker_id: str, **parameters: object) -> list[int]:
    return sorted(row["release_claims"] for row in call(conn, "release_claims", worker_id=worker_id, **parameters))


def test_release_claims_releases_what_the_worker_does_not_know(conn: Connection) -> None:
    for _ in range(4):
        enqueue(conn)
    known, lost = claim(conn, worker_id="w1", limit=1), claim(conn, worker_id="w1", limit=2)
    [other] = claim(conn, worker_id="w2")
    assert release_claims(conn, "w1", known_ids=ids(known)) == sorted(ids(lost))
    assert [status(conn, row["id"]) for row in (*known, *lost, other)] == ["running", "pending", "pending", "running"]
    back = job(conn, lost[0]["id"])
    assert (back["attempts"], back["releases"], back["available_at"]) == (0, 1, lost[0]["available_at"])


def test_release_claims_of_a_dead_machine_releases_all(conn: Connection) -> None:
    for _ in range(3):
        enqueue(conn)
    held = claim(conn, worker_id="gone/1/x", limit=3)
    assert release_claims(conn, "gone/1/x") == sorted(ids(held))
    assert release_claims(conn, "gone/1/x") == []


def test_release_claims_does_not_wait_for_a_row_that_somebody_holds(conn: Connection, connect: object) -> None:
    enqueue(conn)
    claimed = claim_one(conn, worker_id="w1")
    other = connect()  # type: ignore[operator]
    with other.transaction():
        other.execute("select from mdm.aa_job where id = %s for update", (claimed["id"],))
        assert release_claims(conn, "w1") == []
    assert release_claims(conn, "w1") == [claimed["id"]]
