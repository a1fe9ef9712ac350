"""The short way for unchanged and plain rows gives what the general way gives, whatever happens between the nights.

Two tenants get the same files and edits. The rows of the second are turned into what earlier releases staged.
"""

import csv
import io
import json
import random
from collections import Counter

import pytest
from psycopg.types.json import Jsonb

from factories.entities import make_type
from factories.jobs import make_tenant, rows, value
from factories.shapes import LIVE_KEYS, SOFT_ENTITIES, SOFT_TYPES
from factories.uploads import add_attribute, claimed_import, outcomes, run_chunks, the_import
from jobrunner.kinds.bulk_import import ReadOptions, db, import_file
from jobrunner.kinds.bulk_import.export import export_rejects

NIGHTS = 8
KEYS = ["a", "b", "c", "d", "e", "Öl", "x y", "007", "1.5", "5E003"]
OTHER_KEYS = ["A", "O\u0308l", "x  y", "7", "1.50", "5000", "'007", "\u200bb", "", "new"]
# The usual cells of each data type, and the odd ones. Some are what a spreadsheet makes of others.
CELLS = {
    "text": (["red", "Öl", "東京", "007", "12", "2021-02-30", 'a "b"'], ["7", "\u200b", "~", "true", "#N/A", "NULL"]),
    "number": (["1", "1.25", "-0.5", "0", "1250", "20260131"], ["1.50", "-0", "+1", "01", "1e3", "2.0", "many"]),
    "integer": (["1", "2", "2000", "-7", "0"], ["2.0", "1.5", "2000000", "007", "many"]),
    "boolean": (["true", "false"], ["ja", "oui", "TRUE", "0", "x", "нет", "maybe"]),
    "date": (["2026-01-31", "2024-02-29"], ["2021-02-30", "0000-01-01", "31.01.2026", "2026-01-31T00:00:00"]),
    "timestamp": (["2026-01-31T14:30:00", "2026-01-31T14:30:00.5Z"], ["2026-01-31 14:30", "2026-01-31T25:00:00"]),
    "money": (["12", "12.5"], ["12.50", '{"amount": 1}', "12 EUR"]),
    "json": (['{"a": 1, "b": null}', '{"a": 1}', "[1, 2]", "[1]"], ["12", '"12"', "null", "true", "{", "{}"]),
    "multi_enum": (["red", "red;blue", '["blue"]'], ["[]", "38"]),
    "reference": (KEYS[:4], ["A", "gone", "new"]),
}
EDITS = [
    None,
    "",
    "red",
    "12",
    12,
    1.0,
    1.25,
    True,
    "true",
    "2021-02-30",
    ["red"],
    [1, 2, 3],
    {"a": 1, "b": None, "c": 2},
]
# With other spellings, however equal, a key is matched. Without "plain", every cell is checked.
AS_TEXTS = """
    update mdm.aa_import_row r
    set attributes = jsonb_build_object('import_key_spellings', jsonb_build_array(r.entity_key, r.entity_key)) || (
      select coalesce(jsonb_object_agg(a.key, case
        when jsonb_typeof(a.value) in ('null', 'number', 'boolean') and a.key not like 'import\\_%%'
          then to_jsonb(coalesce(a.value #>> '{}', ''))
        else a.value
      end), '{}')
      from jsonb_each(r.attributes) a)
    where r.import_id = %s
"""
ENTITIES = "select entity_key, attributes::text, deleted_at is null from mdm.ddm_entity where tenant_id = %s"


class Story:
    """A source system, and the two tenants that import its files."""

    def __init__(self, conn, rng, folder):
        self.conn = conn
        self.rng = rng
        self.folder = folder
        self.tenants = [make_tenant(conn, name) for name in ("short", "general")]
        self.type_id = make_type(conn)
        self.columns = {f"a{at}": data_type for at, data_type in enumerate(rng.sample(list(CELLS), 5))}
        for key, data_type in self.columns.items():
            self._add_attribute(key, data_type)
        self.oddness = {key: rng.choice([0, 0, 0.4]) for key in self.columns}
        self.source = {key: {column: self._cell(column) for column in self.columns} for key in KEYS}
        self.seen = Counter()

    def night(self):
        """Stage a file for both tenants, let something happen, and return what the two jobs have done."""
        rng = self.rng
        for _ in range(rng.randrange(3)):
            column = rng.choice(list(self.columns))
            self.source[rng.choice(KEYS)][column] = self._cell(column)
        file = self._file()
        settings = {"merge": rng.random() < 0.7, "exact_keys": rng.random() < 0.2}
        short, general = imports = [self._stage(tenant, file, settings) for tenant in self.tenants]
        self.conn.execute(AS_TEXTS, (general,))
        self.conn.execute("update mdm.aa_import_state set source = source - 'plain' where import_id = %s", (general,))
        for _ in range(rng.randrange(3)):
            rng.choice([self._edit, self._edit, self._omit, self._delete, self._change_attribute])()

        query = """select coalesce(cardinality((mdm._find_unchanged(i, 1000, %s, 1000)).o_row_nos), 0)
                   from mdm.aa_import i where i.id = %s"""
        self.seen["short way"] += value(self.conn, query, settings["merge"], short)
        assert value(self.conn, query, settings["merge"], general) == 0
        limit = rng.choice([3, 1000])
        for _ in imports:
            run_chunks(self.conn, claimed_import(self.conn), limit)
        self.seen.update({name: the_import(self.conn, short)["report"][name] for name in ("changed", "rejected")})
        results = [self._result(*pair) for pair in zip(self.tenants, imports, strict=True)]
        self._restore_attributes()
        return results

    def _add_attribute(self, key, data_type):
        target = self.type_id if data_type == "reference" else None
        add_attribute(self.conn, self.type_id, key, data_type, reference_type_id=target)

    def _cell(self, column):
        usual, odd = CELLS[self.columns[column]]
        if self.rng.random() < 0.2:
            return ""
        return self.rng.choice(odd if self.rng.random() < self.oddness[column] else usual)

    def _file(self):
        rng = self.rng
        columns = [column for column in self.columns if rng.random() < 0.95]
        records = [{"code": key} | {column: self.source[key][column] for column in columns} for key in KEYS]
        for _ in range(rng.randrange(3)):  # repeated keys, and other spellings
            records.append(rng.choice(records) | {"code": rng.choice(KEYS + OTHER_KEYS)})
        records = rng.sample(records, len(records) - rng.randrange(3))
        if rng.random() < 0.2:
            return "\n".join(json.dumps({k: v for k, v in one.items() if v or k == "code"}) for one in records)
        text = io.StringIO()
        writer = csv.DictWriter(text, ["code", *columns])
        writer.writeheader()
        writer.writerows(records)
        return text.getvalue()

    def _stage(self, tenant, file, settings):
        options = ReadOptions(decimal="point", dates="dmy", list_separator=";")
        given = {"tenant": tenant, "entity_type": "thing", "key": "code", "options": options}
        return import_file(self.conn, io.BytesIO(file.encode()), **given, **settings).import_id

    def _update(self, assignment, *arguments):
        query = f"update mdm.ddm_entity set {assignment} where entity_key = %s and deleted_at is null"
        self.conn.execute(query, (*arguments, self.rng.choice(KEYS)))

    def _edit(self):
        name = self.rng.choice([*self.columns, "unregistered"])
        self._update("attributes = attributes || %s", Jsonb({name: self.rng.choice(EDITS)}))

    def _omit(self):
        self._update("attributes = attributes - %s", self.rng.choice(list(self.columns)))

    def _delete(self):
        self._update("deleted_at = now()")

    def _change_attribute(self):
        data_type = self.rng.choice(list(CELLS))
        change = self.rng.choice([*[f"data_type = '{data_type}'"] * 3, "required = true", "deleted_at = now()"])
        query = f"update mdm.ddm_entity_type_attribute set {change} where attribute_key = %s"
        self.conn.execute(query, (self.rng.choice(list(self.columns)),))

    def _restore_attributes(self):
        """Most changes last one night, which leaves values of another data type behind."""
        self.conn.execute("update mdm.ddm_entity_type_attribute set deleted_at = null, required = false")
        if self.rng.random() < 0.7:
            self.conn.execute("delete from mdm.ddm_entity_type_attribute")
            for key, data_type in self.columns.items():
                self._add_attribute(key, data_type)

    def _result(self, tenant, import_id):
        [found] = db.list_imports(self.conn, import_id=import_id)
        export_rejects(self.conn, found, self.folder / "rejects.csv")
        query = """select r.entity_key, e.entity_key as matched
                   from mdm.aa_import_row r left join mdm.ddm_entity e on e.id = r.entity_id
                   where r.import_id = %s order by r.row_no"""
        return {
            "entities": sorted(self.conn.execute(ENTITIES, (tenant,))),
            "outcomes": outcomes(self.conn, import_id),
            "keys": rows(self.conn, query, import_id),
            "report": found.report,
            "rejects": (self.folder / "rejects.csv").read_text(),
        }


@pytest.mark.parametrize("seed", [*range(3), *(pytest.param(seed, marks=pytest.mark.release) for seed in range(3, 30))])
def test_both_ways_give_the_same_entities_errors_and_reports(conn, tmp_path, seed):
    seen = Counter()
    for number in range(3):
        rng = random.Random(f"{seed}.{number}")
        with conn.transaction(force_rollback=True):
            conn.execute(f"{SOFT_TYPES}; {SOFT_ENTITIES}; {LIVE_KEYS * (number % 2)}")
            story = Story(conn, rng, tmp_path)
            for night in range(NIGHTS):
                short, general = story.night()
                assert short == general, f"story {number}, night {night}"
            seen += story.seen
    assert min(seen[name] for name in ("short way", "changed", "rejected")) > 0
