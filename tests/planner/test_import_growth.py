"""A step of an import costs what its own rows cost, whatever else the database holds."""

import io
import json
from itertools import count

import pytest

from factories.entities import make_type
from factories.jobs import call, finish, value
from factories.uploads import add_attribute, chunk, claimed_import, counts, run_chunks, upload
from jobrunner.kinds.bulk_import import import_file
from planner.growth import STATISTICS, Work, assert_flat, loading, measuring
from planner.loads import TENANTS

TABLES = ("ddm_entity", "ddm_entity_type", "ddm_entity_type_attribute", "aa_import", "aa_import_row", "aa_import_state")
CHUNK_ROWS = 20
OWN, SMALL, OTHER = TENANTS[:3]
# A chunk looks at the imports of the last hour, and a test has run more of them by its second measurement.
AGE_IMPORTS = """update mdm.aa_import set completed_at = completed_at - interval '2 hours'
    where completed_at > now() - interval '1 hour'"""
LOAD = """
    with numbers as (select generate_series(%(first)s::int, %(last)s::int) as n),
    entities as (
      insert into mdm.ddm_entity (tenant_id, entity_type_id, entity_key)
      select t, %(type)s, 'Key-' || n from numbers, unnest(array[%(own)s, %(other)s]::uuid[]) t),
    types as (insert into mdm.ddm_entity_type (type_key) select 'type' || n from numbers where n %% 4 = 0 returning id),
    attributes as (
      insert into mdm.ddm_entity_type_attribute (entity_type_id, attribute_key, reference_type_id)
      select id, 'parent', %(type)s from types),
    history as (
      insert into mdm.aa_import (tenant_id, entity_type_id, status, rows_total, rows_imported, completed_at)
      select t, %(type)s, s::mdm.import_status, 1, 1, now() - interval '2 hours'
      from numbers, (values (%(own)s, 'done'), (%(other)s, 'failed')) v (t, s)
      where n %% 2 = 0
      returning id),
    states as (insert into mdm.aa_import_state (import_id, job_id, is_done) select id, 0, true from history)
    insert into mdm.aa_import_row (import_id, row_no, status) select id, 1, 'imported' from history
"""


class Platform:
    """One type that refers to itself, with entities and past imports of two tenants, beside other types."""

    def __init__(self, connect):
        self.conn = conn = connect()
        self._loader = connect()
        self._loader.execute("set session_replication_role = replica")  # no triggers
        self.type_id = make_type(conn, searchable=["name"])
        add_attribute(conn, self.type_id, "parent", reference_type_id=self.type_id)
        self._size = 0
        self._numbers = count()

    def grow(self, size):
        given = {"first": self._size + 1, "last": size, "type": self.type_id, "own": OWN, "other": OTHER}
        self._loader.execute(LOAD, given)
        self._size = size

    def feeds(self):
        """Measure each call of imports of one row."""
        new = f"new-{next(self._numbers)}"
        work = {}
        for name, tenant, key, parent in [
            ("stored key", OWN, "Key-1", "Key-2"),
            ("other spelling", OWN, " KEY-3", "key-4"),
            ("new key", OWN, new, new),
            ("small tenant", SMALL, "only", None),
        ]:
            import_id = upload(self.conn, tenant, self.type_id, [(key, {"name": new, "parent": parent})])
            claimed = claimed_import(self.conn)
            work[f"{name}: start"] = self._measure(claimed)
            work[f"{name}: chunk"] = self._measure(claimed)
            finish(self.conn, claimed)
            assert counts(self.conn, import_id)[2:] == (0, 0)
        return work

    def job(self, size):
        """Measure an early and a late chunk of an import."""
        self._loader.execute(AGE_IMPORTS)
        prefix = next(self._numbers)
        import_id = upload(self.conn, OWN, self.type_id, [])
        self.conn.execute(
            """insert into mdm.aa_import_row (import_id, row_no, entity_key, attributes)
               select %(id)s, n, %(prefix)s || n, jsonb_build_object('name', 'a', 'parent', %(prefix)s || n / 2 + 1)
               from generate_series(1, %(size)s::int) n""",
            {"id": import_id, "prefix": f"{prefix}-", "size": size},
        )
        claimed = claimed_import(self.conn)
        chunk(self.conn, claimed)
        early = self._measure(claimed)
        chunk(self.conn, claimed, size - 3 * CHUNK_ROWS)
        late = self._measure(claimed)
        run_chunks(self.conn, claimed)
        assert counts(self.conn, import_id) == (size, 0, 0, 0)
        return early, late

    def nightly(self, size):
        """Measure an early and a late chunk of a file whose rows are stored already."""
        self._loader.execute(AGE_IMPORTS)
        self._loader.execute(
            """update mdm.ddm_entity set attributes = jsonb_build_object('parent', entity_key) where tenant_id = %s""",
            (OWN,),
        )
        text = "code,parent\n" + "".join(f"Key-{n},Key-{n}\n" for n in range(1, size + 1))
        staged = import_file(self.conn, io.BytesIO(text.encode()), tenant=OWN, entity_type="thing", key="code")
        claimed = claimed_import(self.conn)
        chunk(self.conn, claimed)
        early = self._measure(claimed)
        chunk(self.conn, claimed, size - 3 * CHUNK_ROWS)
        late = self._measure(claimed)
        run_chunks(self.conn, claimed)
        assert counts(self.conn, staged.import_id) == (0, 0, size, 0)
        return early, late

    def _measure(self, claimed):
        with measuring(self.conn) as work:
            chunk(self.conn, claimed, CHUNK_ROWS)
        return work


@pytest.mark.parametrize("statistics", STATISTICS)
def test_import_costs_what_its_own_rows_cost(make_database, statistics):
    platform = Platform(make_database())
    conn = platform.conn
    platform.grow(8)
    platform.feeds()
    small_feeds = platform.feeds()
    small_early, small_late = platform.job(4 * CHUNK_ROWS)
    with loading(conn, statistics, *TABLES):
        platform.grow(6000)
    platform.feeds()
    old_plans = platform.feeds()
    conn.execute("discard plans")
    platform.feeds()
    new_plans = platform.feeds()
    for step, small in small_feeds.items():
        assert_flat(**{step: small}, old_plans=old_plans[step], new_plans=new_plans[step])
    early, late = platform.job(3000)
    assert_flat(small_early=small_early, small_late=small_late, early=early, late=late)


@pytest.mark.parametrize("statistics", STATISTICS)
def test_unchanged_rows_of_a_file_cost_the_same_in_a_large_type(make_database, statistics):
    platform = Platform(make_database())
    platform.grow(4 * CHUNK_ROWS)
    platform.nightly(4 * CHUNK_ROWS)
    small_early, small_late = platform.nightly(4 * CHUNK_ROWS)
    with loading(platform.conn, statistics, *TABLES):
        platform.grow(4000)
    early, late = platform.nightly(3000)
    assert_flat(small_early=small_early, small_late=small_late, early=early, late=late)


def test_stored_key_and_small_tenant_need_no_index_on_spellings(make_database):
    platform = Platform(make_database())
    platform.conn.execute("drop index mdm.ix_ddm_entity_key_spelling")
    platform.grow(8)
    platform.feeds()
    small = platform.feeds()
    platform.grow(3000)
    large = platform.feeds()
    for step in ("stored key: start", "small tenant: start"):
        assert_flat(small=small[step], large=large[step])


def test_new_number_is_looked_up_in_its_padded_spellings(make_database):
    platform = Platform(make_database())
    work = {}
    for size in (300, 400, 4000):  # the first warms the session up
        platform.grow(size)
        upload(platform.conn, OWN, platform.type_id, [(str(size + 1), {"name": "new"})])
        claimed = claimed_import(platform.conn)
        with measuring(platform.conn) as work[size]:
            chunk(platform.conn, claimed)
        run_chunks(platform.conn, claimed)
    assert_flat(small=work[400], large=work[4000])


def test_index_on_spellings_serves_a_table_with_policies(make_database):
    """A policy can keep a condition that calls functions from using an index."""
    platform = Platform(make_database())
    platform.conn.execute("""
        alter table mdm.ddm_entity enable row level security;
        create policy tenant on mdm.ddm_entity using (tenant_id::text = current_setting('app.tenant_id', true));
        create policy jobs on mdm.ddm_entity to mdm_owner using (true)""")
    platform.grow(8)
    platform.feeds()
    small = platform.feeds()
    platform.grow(2000)
    assert_flat(small=small["new key: start"], large=platform.feeds()["new key: start"])


@pytest.mark.parametrize("is_changed", [True, False])
def test_entity_costs_the_same_for_each_of_its_attributes(make_database, is_changed):
    """A value that is too large for its page shows each time that it is fetched."""
    conn = make_database()()
    per_hundred = {}
    for name, width in {"first": 100, "narrow": 100, "wide": 800}.items():
        type_id = make_type(conn, name)
        keys = [f"key{number}" for number in range(width)]
        conn.execute(
            """insert into mdm.ddm_entity_type_attribute (entity_type_id, attribute_key, required)
               select %s, unnest(%s::text[]), true""",
            (type_id, keys),
        )
        attributes = value(conn, "select jsonb_object_agg(k, md5(k)) from unnest(%s::text[]) k", keys)
        upload(conn, OWN, type_id, [("wide", attributes)])
        run_chunks(conn, claimed_import(conn))
        if is_changed:
            import_id = upload(conn, OWN, type_id, [("wide", attributes | {"key0": "changed"})])
        else:
            file = io.BytesIO(json.dumps({"code": "wide"} | attributes).encode())
            import_id = import_file(conn, file, tenant=OWN, entity_type=name, key="code").import_id
        claimed = claimed_import(conn)
        chunk(conn, claimed)
        with measuring(conn) as work:
            chunk(conn, claimed)
        finish(conn, claimed)
        assert counts(conn, import_id) == (0, is_changed, not is_changed, 0)
        per_hundred[name] = Work(work.buffers * 100 // width, work.rows * 100 // width)
    assert_flat(narrow=per_hundred["narrow"], wide=per_hundred["wide"])


@pytest.mark.parametrize("statistics", STATISTICS)
def test_purge_of_rows_costs_a_batch(make_database, statistics):
    platform = Platform(make_database())
    conn = platform.conn

    def purge(size):
        """Measure each batch of the purge of an import, half of whose rows are rejected."""
        import_id = value(
            conn,
            """insert into mdm.aa_import (id, tenant_id, entity_type_id, status, rows_rejected, report, completed_at)
               values (lpad(%s::text, 32, '0')::uuid, %s, %s, 'done', %s, '{}', now() - interval '2 days')
               returning id""",
            *(size, OWN, platform.type_id, size // 2),
        )
        conn.execute(
            """insert into mdm.aa_import_row (import_id, row_no, status)
               select %s, n, (array['imported', 'rejected'])[n %% 2 + 1]::mdm.import_row_status
               from generate_series(1, %s::int) n""",
            (import_id, size),
        )
        after, batches = str(import_id), []
        for _ in range(size // 100):
            with measuring(conn) as work:
                query = "select o_after from mdm._purge_import_rows(now() - interval '1 day', %s, 100)"
                after = value(conn, query, after)
            batches.append(work)
        assert call(conn, "import_rejects", import_id=import_id) == []
        return batches

    platform.grow(200)
    _, small, _ = purge(300)
    with loading(conn, statistics, *TABLES):
        platform.grow(4000)
    _, *large = purge(3000)
    assert_flat(small=small, **{f"batch {at}": work for at, work in enumerate(large)})


def test_purge_reads_the_history_once_if_it_has_no_index(make_database):
    """Each import of the batch asks for the unfinished ones of its type. A failed one makes them ask in every round."""
    platform = Platform(make_database())
    conn = platform.conn
    conn.execute("drop index mdm.ix_aa_import_history")
    platform.grow(2000)
    conn.execute(
        "insert into mdm.aa_import (tenant_id, entity_type_id, status, completed_at) values (%s, %s, 'failed', now())",
        (OWN, platform.type_id),
    )
    work = {}
    for limit in (1, 30, 90):
        with measuring(conn) as work[limit]:
            assert value(conn, "select o_deleted from mdm._purge_import_rows(now(), null, %s)", limit) == 0
    assert work[90].rows < 1.5 * work[30].rows  # buffers also count the lookups of the batch itself
