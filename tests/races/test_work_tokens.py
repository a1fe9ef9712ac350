"""Two jobs cannot both pay with the last token."""

from factories.jobs import KIND, claim, enqueue_many, make_kind, make_tenant, value


def test_one_of_two_jobs_gets_the_last_token(conn, overlap):
    enqueue_many(conn, make_kind(conn, KIND, max_rate="1/h", burst=3), 2)
    first, second = claim(conn, limit=2)

    def take(claimed):
        return lambda session: value(session, "select mdm.take_token(%s, %s)", claimed["id"], claimed["lease_no"])

    assert overlap(take(first), take(second)) is False


def test_one_of_two_batches_gets_a_tenants_last_token(conn, overlap):
    make_kind(conn, KIND)
    tenant = make_tenant(conn, metadata={"rate_limit": {KIND: {"rps": 0.001, "burst": 1}}})

    def take(session):
        return value(session, "select mdm.take_tokens(%s, %s)", KIND, [tenant])

    assert overlap(take, take) == [1]


def test_one_of_two_waiting_jobs_gets_the_last_token(conn, overlap):
    enqueue_many(conn, make_kind(conn, KIND, max_rate="1/h", burst=3), 2)
    first, second = claim(conn, limit=2)

    def request(claimed):
        return lambda session: value(session, "select mdm.request_token(%s, %s)", claimed["id"], claimed["lease_no"])

    assert overlap(request(first), request(second)) > 0
