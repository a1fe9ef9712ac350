"""get_payload: for workers that leave large payloads out of their claims."""

from factories.jobs import Connection, claim_one, enqueue, finish, refused, value


def test_get_payload_of_a_claimed_job(conn: Connection) -> None:
    enqueue(conn, payload={"text": "x" * 10000})
    claimed = claim_one(conn)
    assert value(conn, "select mdm.get_payload(%s, %s)", claimed["id"], claimed["lease_no"]) == claimed["payload"]


def test_get_payload_is_for_the_owner_of_the_lease(conn: Connection) -> None:
    enqueue(conn)
    claimed = claim_one(conn)
    finish(conn, claimed)
    for lease_no in (claimed["lease_no"], 1, None):
        with refused("MJ001"):
            conn.execute("select mdm.get_payload(%s, %s)", (claimed["id"], lease_no))
