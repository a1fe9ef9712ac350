"""Records all that an application's writes do, in a form that can be compared between two copies of a database."""

import json
import re
from collections import Counter
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal

import psycopg

from hostplatform.planned import text_of

COLUMNS = """
    select c.oid, c.oid::regclass::text, c.relname, json_object_agg(a.attnum, a.attname),
      array_agg(a.attname) filter (where pg_get_serial_sequence(c.oid::regclass::text, a.attname) is not null)
    from pg_class c
    join pg_attribute a on a.attrelid = c.oid and a.attnum > 0 and not a.attisdropped
    where c.relkind = 'r' and c.relnamespace::regnamespace::text !~ '^pg_|^information_schema$'
    group by c.oid"""
TIME = re.compile(r"\d{4}-\d\d-\d\dT[\d:.+-]+")
RANDOM_UUID = re.compile(r"\w{8}-\w{4}-4\w{3}-[89ab]\w{3}-\w{12}")
WORD_OR_CONSTANT = re.compile(r"'[^']*'|\w+")


@dataclass(frozen=True)
class Table:
    sql: str
    name: str
    columns: dict[str, str]  # by their numbers, which a rename keeps
    serials: list[str] | None


def tables_of(database):
    """Return every table of every schema, by its OID."""
    with database.connect() as conn:
        return {oid: Table(*rest) for oid, *rest in conn.execute(COLUMNS)}


def writes_of(shape):
    """Return the statements of a platform's application."""
    text = text_of(f"writes/{shape.files[0]}") + text_of("writes/common.sql")
    return re.sub(r"(?m)^--.*\n", "", text).split(";\n")[:-1]


def accepted(table, row):
    """Take from a row what the reader has accepted with the file. Return None for a row of ours."""
    is_our_principal = table == "aa_principal" and any(name in row.values() for name in ("unknown", "job runner"))
    if is_our_principal or row.get("action") == "job_enqueued":
        return None
    if row.get("virus_scan_status") == "uploading":
        row |= {"virus_scan_status": "pending"}
    return {name: value for name, value in row.items() if name != "search_vector"}


def differences(expected, found):
    """Compare the effects of two recorders, and return a line for each difference."""
    return [
        f"{cause}\n  {sign} {effect}"
        for cause in expected
        for sign, effects in (("lacks", expected[cause] - found[cause]), ("adds", found[cause] - expected[cause]))
        for effect in effects
    ]


class Recorder:
    """Sees a database as its application knew it before the migration: only `tables`, under their names of then."""

    def __init__(self, database, tables):
        self.database = database
        current = tables_of(database)
        self.tables = [(table, current[oid]) for oid, table in tables.items()]
        self.periods = {}
        with database.connect() as conn:
            self.stored_ids = {each for *_, text in self._read(conn) for each in RANDOM_UUID.findall(text)}
            self.stored = {"the stored rows": self._rows(conn)}

    def effects(self):
        """Make the application's writes. Return the outcome of each, with the rows that it has removed and added."""
        found = {}
        with self.database.connect(self.database.shape.app) as app, self.database.connect() as conn:
            before = self._rows(conn)
            for number, write in enumerate(writes_of(self.database.shape), 1):
                began = datetime.now(UTC)
                try:
                    outcome = app.execute(self._with_new_names(write).encode()).statusmessage
                except psycopg.DatabaseError as error:
                    outcome = f"refused with {error.sqlstate}"
                self.periods[f"write {number}"] = began, datetime.now(UTC)
                after = self._rows(conn)
                removed = (f"no more {row}" for row in (before - after).elements())
                found[write] = Counter([outcome, *removed]) + (after - before)
                before = after
        return found

    def _read(self, conn):
        for old, new in self.tables:
            for (text,) in conn.execute(f"select to_jsonb(t)::text from {new.sql} t"):
                yield old, new, text

    def _rows(self, conn):
        return Counter(
            f"{old.sql} {json.dumps(row, sort_keys=True)}"
            for old, new, text in self._read(conn)
            if (row := self._row(json.loads(text, parse_float=Decimal), old, new))
        )

    def _row(self, row, old, new):
        """Our own audit entries use up serial numbers, so those are left out. An earlier version has the old names."""
        values = {
            name: self._value(row.get(new.columns[number], row.get(name)))
            for number, name in old.columns.items()
            if name not in (old.serials or ())
        }
        return accepted(old.name, values)

    def _value(self, value):
        match value:
            case {"entity_type_id": _, "attributes": _}:  # a version, from to_jsonb(new)
                return self._row(value, *next(pair for pair in self.tables if pair[0].name == "ddm_entity"))
            case dict():
                return {key: self._value(each) for key, each in value.items()}
            case Decimal():
                return f"decimal {value}"
            case str() if TIME.fullmatch(value):
                return self._time(datetime.fromisoformat(value))
            case str() if RANDOM_UUID.fullmatch(value) and value not in self.stored_ids:
                return "a new ID"
        return value

    def _time(self, time):
        """Name the write during which a time was taken. These platforms store UTC in columns without a zone."""
        time = time.astimezone(UTC) if time.tzinfo else time.replace(tzinfo=UTC)
        during = (name for name, (start, end) in self.periods.items() if start <= time <= end)
        return next(during, time.isoformat())

    def _with_new_names(self, write):
        names = {}
        for old, new in self.tables:
            if old.name in WORD_OR_CONSTANT.findall(write):
                names |= {old.name: new.name} | {name: new.columns[number] for number, name in old.columns.items()}
        return WORD_OR_CONSTANT.sub(lambda word: names.get(word[0], word[0]), write)
