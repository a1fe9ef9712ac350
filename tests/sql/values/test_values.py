"""Shared values: storing, collecting parts, expiry and tenants."""

from base64 import b64decode
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from itertools import permutations

import pytest
from psycopg.types.json import Jsonb

from factories.jobs import call, make_tenant, refused, value
from installed import bind_to_tenant

GONE = timedelta(seconds=-1)


@pytest.fixture
def producer(connect):
    return connect(role="mdm_producer")


def put(conn, name, content, **more):
    return call(conn, "put_value", name=name, value=content, **more)[0]["put_value"]


def add(conn, name, part, **more):
    return call(conn, "add_value_part", name=name, part=part, **{"value": b"", **more})[0]["add_value_part"]


def get(conn, *names):
    return {row["name"]: (row["value"], row["parts"]) for row in call(conn, "get_values", names=list(names))}


def parts(conn, name):
    found = call(conn, "find_values", names=[name], options=Jsonb({"with_parts": True}))
    return [each["part"] for row in found for each in row["find_values"]["part_values"]]


def test_value_is_replaced_until_it_is_final_or_deleted(producer):
    assert [put(producer, "a", b"1"), put(producer, "a", b"2", is_final=True), put(producer, "a", b"3")] == [1, 1, 0]
    assert get(producer, "a", "b") == {"a": (b"2", 0)}
    assert call(producer, "delete_values", names=["a", "b"]) == [{"delete_values": 1}]
    assert put(producer, "a", b"4")


def test_parts_are_counted_once_and_read_in_order(producer):
    places = [("x", 2), ("y", None), ("z", 1), ("x", 0)]
    assert [add(producer, "a", part, place=place) for part, place in places] == [1, 2, 3, 3]
    put(producer, "a", b"head")
    assert get(producer, "a") == {"a": (b"head", 3)}
    assert parts(producer, "a") == ["x", "z", "y"]


def test_concurrent_parts_each_see_their_own_count(connect):
    def add_ten(conn):
        return [add(conn, "a", f"{id(conn)} {number}") for number in range(10)]

    with ThreadPoolExecutor(4) as threads:
        counts = [count for some in threads.map(add_ten, [connect() for _ in range(4)]) for count in some]
    assert sorted(counts) == list(range(1, 41))


def test_expired_value_is_absent_and_maintenance_deletes_it(conn):
    put(conn, "final", b"1", keep=GONE, is_final=True)
    add(conn, "parts", "x", keep=GONE)
    add(conn, "old", "x", keep=GONE)
    assert (get(conn, "final", "parts"), parts(conn, "parts")) == ({}, [])
    assert (put(conn, "final", b"2"), add(conn, "parts", "y", keep=timedelta(hours=1))) == (True, 1)
    call(conn, "cleanup_step")
    assert value(conn, "select array_agg(given_name order by given_name) from mdm.aa_job_value") == ["final", "parts"]


@pytest.mark.parametrize("name", ["", "x" * 1001, None])
def test_invalid_name_is_refused(producer, name):
    with refused("MJ005"):
        put(producer, name, b"")


def test_bound_login_has_only_the_values_of_its_tenants(conn, producer, tenant):
    other = make_tenant(conn, "other")
    add(conn, "theirs", "x", tenant_id=other)
    put(conn, "nobody's", b"")
    bind_to_tenant(conn, "test_mdm_producer", tenant)
    put(producer, "mine", b"1")
    assert get(producer, "mine", "theirs", "nobody's") == {"mine": (b"1", 0)}
    assert parts(producer, "theirs") == []
    assert call(producer, "delete_values", names=["theirs"]) == [{"delete_values": 0}]
    assert call(producer, "drop_values", names=["theirs"], options=Jsonb({"tenant_id": str(other)})) == [
        {"drop_values": 0}
    ]
    with refused("MJ007"):
        put(producer, "new", b"", tenant_id=other)
    assert put(producer, "theirs", b"2")
    call(conn, "purge_tenant", tenant_id=tenant, reason="left")
    assert get(conn, "mine", "theirs") == {"theirs": (None, 1)}


def find(conn, name, **options):
    found = (row["find_values"] for row in call(conn, "find_values", names=[name], options=Jsonb(options)))
    return {each["tenant_id"]: b64decode(each["value"]) for each in found}


def test_each_pairing_of_logins_keeps_one_name_apart(conn, connect, tenant):
    other = make_tenant(conn, "other")
    bind_to_tenant(conn, "test_mdm_producer", tenant)
    bind_to_tenant(conn, "test_mdm_worker", other)
    logins = {str(tenant): connect(role="mdm_producer"), str(other): connect(role="mdm_worker"), None: conn}
    for first, second in permutations(logins, 2):
        name = f"{first} {second}"
        with logins[first].transaction():  # the second cannot see this row yet
            assert put(logins[first], name, b"first", is_final=True)
            assert put(logins[second], name, b"second")
            assert [add(logins[each], name, str(each)) for each in (first, second)] == [1, 1]
        assert find(conn, name) == {first: b"first", second: b"second"}
        for bound, content in ((first, b"first"), (second, b"second")):
            assert find(conn, name, tenant_id=bound) == {bound: content}
            assert bound is None or get(logins[bound], name) == {name: (content, 1)}
        call(conn, "drop_values", names=[name], options=Jsonb({"tenant_id": first}))
        assert get(conn, name) == {name: (b"second", 1)}


def test_ambiguous_name_is_refused_and_nothing_is_deleted(conn, producer, tenant):
    other = make_tenant(conn, "other")
    for name, tenant_id in (("both", tenant), ("both", other), ("one", tenant), ("two", other)):
        put(conn, name, b"old", tenant_id=tenant_id)
    bind_to_tenant(conn, "test_mdm_producer", tenant)
    conn.execute("insert into mdm.aa_principal_tenant select principal_id, %s from mdm.aa_principal_tenant", [other])
    for login in (conn, producer):
        for function in ("get_values", "delete_values"):
            with refused("MJ005"):
                call(login, function, names=["one", "both"])
    with refused("MJ005"):
        put(producer, "both", b"whose?")
    with refused("MJ005"):
        find(producer, "both", tenant="misspelled")
    assert [put(producer, name, b"new") for name in ("one", "two")] == [True, True]
    assert (find(conn, "one"), find(conn, "two")) == ({str(tenant): b"new"}, {str(other): b"new"})
    assert call(producer, "drop_values", names=["both"]) == [{"drop_values": 2}]


def test_value_of_version_0_4_is_read_and_written_by_the_same_calls(conn):
    conn.execute("insert into mdm.aa_job_value (name, value, parts) values ('old', 'head', 1)")
    conn.execute("insert into mdm.aa_job_value_part values ('old', 'x', 1, 'part')")
    assert (get(conn, "old"), add(conn, "old", "y"), put(conn, "old", b"new")) == ({"old": (b"head", 1)}, 2, True)
    assert parts(conn, "old") == ["x", "y"]
    assert call(conn, "delete_values", names=["old"]) == [{"delete_values": 1}]
