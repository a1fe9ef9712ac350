"""An article's further row does not erase the article, and a correction still counts."""

import io

import pytest

from factories import uploads
from factories.cities import imported
from factories.entities import make_type
from factories.jobs import make_tenant, value
from jobrunner.kinds.bulk_import import db, preview_file
from jobrunner.kinds.bulk_import.export import export_rejects

HEADER = "code,name,price,category\n"
OLD = {"code": "a", "name": "Old", "price": 10, "category": "old"}
ERASES = "have the same entity_key, and the later would erase the values of the earlier: write one row for each key"


@pytest.fixture
def city(conn):
    type_id = make_type(conn, "city", other=["code", "name", "category"])
    uploads.add_attribute(conn, type_id, "price", "number")
    return type_id


@pytest.fixture(autouse=True)
def tenant(conn, city):
    tenant = make_tenant(conn, "Acme")
    uploads.imported(conn, tenant, city, [("a", OLD)])
    return tenant


def file(*lines):
    return (HEADER + "\n".join(lines) + "\n").encode()


@pytest.mark.parametrize(
    "further", [["a,,,garden"], ["a,,,"], ["a,,,garden", "a,,,wood"], ["a,,,garden", "a,,,garden"]]
)
def test_all_rows_of_a_continued_article_are_rejected(conn, tenant, further):
    content = file("a,Saw,11,tools", *further, "b,Axe,5,tools")
    errors = [f"lines 2 and {2 + len(further)} {ERASES}"] * (1 + len(further))
    preview = preview_file(conn, io.BytesIO(content), tenant="Acme", entity_type="city", key="code")
    assert [one["error"] for one in preview.errors] == errors
    assert imported(conn, content) == [*errors, None]
    assert uploads.entities(conn, tenant)["a"] == OLD


@pytest.mark.parametrize("picture", ["a1.jpg", ""])
def test_further_row_that_repeats_a_value_is_rejected(conn, tenant, city, picture):
    uploads.add_attribute(conn, city, "picture")
    content = f"code,name,price,category,picture\na,Saw,11,tools,{picture}\na,,,tools,a2.jpg\n"
    assert imported(conn, content.encode()) == [f"lines 2 and 3 {ERASES}"] * 2
    assert uploads.entities(conn, tenant)["a"] == OLD


@pytest.mark.parametrize(
    ("data_type", "first", "last"),
    [("datetime", "2026-01-31 08:00", "2026-01-31 09:00"), ("date", "2026-01-30", "2026-01-31")],
)
def test_change_log_with_dates_may_clear_two_values(conn, tenant, city, data_type, first, last):
    uploads.add_attribute(conn, city, "at", data_type)
    content = f"code,name,price,category,at\na,Saw,8,sale,{first}\na,Saw,,,{last}\n"
    assert imported(conn, content.encode())[-1] is None
    assert uploads.entities(conn, tenant)["a"]["price"] is None


def test_further_row_does_not_count_in_place_of_an_invalid_one(conn, tenant):
    errors = imported(conn, file("a,Saw,much,tools", "a,,,garden"))
    assert errors == ['price must be a number, got "much"', f"lines 2 and 3 {ERASES}"]
    assert uploads.entities(conn, tenant) == {"a": OLD}


@pytest.mark.parametrize(
    ("lines", "expected"),
    [
        (["a,Saw,8,sale", "a,Saw,,"], ("Saw", None, None)),
        (["a,Axe,9,new", "a,Saw,8,sale", "a,Saw,,"], ("Saw", None, None)),
        (["a,,11,", "a,,,"], (None, None, None)),
        (["a,Saw,11,tools", "a,Axe,,garden"], ("Axe", None, "garden")),
        (["a,Saw,11.0,tools", "a,,11,"], (None, 11, None)),
        (["a,,,garden", "a,Saw,11,tools"], ("Saw", 11, "tools")),
        (["a,Saw,11,tools", "a,,,", "a,Axe,12,garden"], ("Axe", 12, "garden")),
        (["a,,,garden"], (None, None, "garden")),
    ],
)
def test_last_row_of_a_change_log_counts(conn, tenant, lines, expected):
    assert imported(conn, file(*lines))[-1] is None
    assert uploads.entities(conn, tenant) == {"a": dict(zip(OLD, ["a", *expected], strict=True))}


def test_rejects_are_rejected_again_until_each_key_has_one_row(conn, tenant, tmp_path):
    imported(conn, file("a,Saw,11,tools", "a,,,garden", "b,Axe,5,tools", "b,,,wood"))
    [latest] = [one for one in db.list_imports(conn) if one.rows_rejected]
    report = uploads.the_import(conn, latest.import_id)["report"]
    assert report["errors"] == [{"error": f"two lines {ERASES}", "rows": 4, "first_row": 2}]
    export_rejects(conn, latest, tmp_path / "rejects.csv")
    lines = (tmp_path / "rejects.csv").read_bytes().splitlines(keepends=True)
    assert None not in imported(conn, b"".join(lines))
    assert (
        imported(conn, b"".join(line for line in lines if not line.rstrip().endswith((b"garden", b"wood"))))
        == [None] * 2
    )
    assert uploads.entities(conn, tenant)["a"] == {"code": "a", "name": "Saw", "price": 11, "category": "tools"}


def test_parts_of_the_key_are_no_repeated_values(conn, city):
    uploads.add_attribute(conn, city, "shop", "integer")
    content = b"code,shop,name,price,category\na,7,Saw,11,tools\na,7,,,garden\n"
    assert imported(conn, content, key=["code", "shop"]) == [f"lines 2 and 3 {ERASES}"] * 2


@pytest.mark.parametrize("merge", [False, True])
def test_omitted_value_is_blank_only_if_the_import_replaces(conn, tenant, city, merge):
    given = [("a", {"code": "a", "name": "Saw", "price": 11}), ("a", {"code": "a", "category": "garden"})]
    import_id = uploads.upload(conn, tenant, city, given)
    conn.execute("update mdm.aa_import_state set is_merge = %s where import_id = %s", (merge, import_id))
    uploads.run_chunks(conn, uploads.claimed_import(conn))
    assert uploads.entities(conn, tenant) == {"a": OLD | {"category": "garden"} if merge else OLD}
    assert value(conn, "select rows_rejected from mdm.aa_import where id = %s", import_id) == (1 if merge else 2)
