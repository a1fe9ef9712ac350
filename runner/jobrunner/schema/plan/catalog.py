"""What a platform has in schema mdm, and what the contract needs of it."""

from dataclasses import dataclass
from typing import Any, Final

import psycopg

from jobrunner.schema.queries.bookkeeping import scalar

type Connection = psycopg.Connection[Any]

# Types that can stand for each other share a family. These are PostgreSQL's categories, where it has a useful one.
FAMILIES: Final = frozendict(
    {"text": "S", "name": "S", "int": "N", "bigint": "N", "boolean": "B", "timestamptz": "D", "text[]": "A"}
)
COLUMNS: Final = """
    with key (relation, attnum) as (
      select i.indrelid, coalesce(min(a.attnum) filter (where a.attname <> 'tenant_id'), min(a.attnum))
      from pg_index i
      join pg_attribute a on a.attrelid = i.indrelid and a.attnum = any (i.indkey[:i.indnkeyatts - 1])
      where i.indisprimary
      group by 1
      having count(*) filter (where a.attname <> 'tenant_id') <= 1)
    select c.relname, a.attname, quote_ident(a.attname), format_type(a.atttypid, a.atttypmod),
      case when t.typcategory = 'U' then replace(coalesce(b.typname, t.typname), 'jsonb', 'json')
        else t.typcategory::text end,
      array(select e.enumlabel::text from pg_enum e where e.enumtypid = t.oid order by e.enumsortorder),
      a.attnotnull, pg_get_expr(d.adbin, d.adrelid), a.attgenerated <> '' or a.attidentity <> '',
      (c.oid, a.attnum) in (table key),
      exists (
        select from pg_index i
        where i.indrelid = c.oid and i.indisunique and not (i.indisprimary and i.indnkeyatts = 1)
          and (a.attnum = any (i.indkey)
            or strpos(pg_get_expr(i.indexprs, c.oid), '(' || quote_ident(a.attname) || ')') > 0)),
      (select r.relname
        from pg_constraint k
        join pg_class r on r.oid = k.confrelid
        join pg_attribute f on f.attrelid = r.oid and f.attnum = k.confkey[array_position(k.conkey, a.attnum)]
        where k.conrelid = c.oid and k.conparentid = 0 and (f.attname = 'id' or (r.oid, f.attnum) in (table key))
        order by 1 limit 1)
    from pg_class c
    join pg_attribute a on a.attrelid = c.oid and a.attnum > 0 and not a.attisdropped
    join pg_type t on t.oid = a.atttypid
    left join pg_type b on b.oid = t.typbasetype
    left join pg_attrdef d on d.adrelid = c.oid and d.adnum = a.attnum
    where c.relnamespace = to_regnamespace('mdm') and c.relkind in ('r', 'p', 'v') and not c.relispartition
    order by c.relname, a.attnum"""
TABLES: Final = """
    select c.relname, c.oid::regclass::text, c.relkind = 'v', c.relowner::regrole::text, c.relrowsecurity,
      c.relforcerowsecurity,
      array(
        select g.grantee::regrole::text from aclexplode(c.relacl) g
        where g.privilege_type = 'INSERT' and g.grantee not in (0, c.relowner) order by 1)
    from pg_class c
    where c.relnamespace = to_regnamespace('mdm') and c.relkind in ('r', 'p', 'v') and not c.relispartition
    order by c.relname"""
ROUTINES: Final = """
    select p.oid::regprocedure::text, p.prosrc, pg_get_functiondef(p.oid), p.prosecdef,
      exists (select from unnest(p.proconfig) s where s like 'search_path=%')
    from pg_proc p
    join pg_language l on l.oid = p.prolang and l.lanname in ('sql', 'plpgsql')
    join pg_namespace n on n.oid = p.pronamespace and n.nspname !~ '^pg_|^information_schema$'
    where p.prokind in ('f', 'p')
      and not exists (select from pg_depend d where d.classid = p.tableoid and d.objid = p.oid and d.deptype = 'e')
    order by 1"""
TRIGGERS: Final = """
    select t.tgname, c.relname, t.tgfoid::regprocedure::text, pg_get_triggerdef(t.oid)
    from pg_trigger t
    join pg_class c on c.oid = t.tgrelid
    where c.relnamespace = to_regnamespace('mdm') and not t.tgisinternal and t.tgparentid = 0 and t.tgenabled = 'O'
    order by 2, 1"""


@dataclass(frozen=True, slots=True)
class Column:
    """A column of the platform. Here and below, `sql` is the name as a statement spells it."""

    name: str
    sql: str
    type: str
    family: str
    labels: list[str]  # of an enum
    is_not_null: bool
    default: str | None
    is_generated: bool
    is_key: bool  # the primary key, alone or with tenant_id
    is_in_unique_index: bool
    references: str | None  # a table's name

    @property
    def is_mandatory(self) -> bool:
        """True if each insert must supply a value."""
        return self.is_not_null and self.default is None and not self.is_generated


@dataclass(frozen=True, slots=True)
class Table:
    """A table or view of the platform."""

    name: str
    sql: str
    is_view: bool
    owner: str
    has_row_security: bool
    forces_row_security: bool
    writers: list[str]  # the roles that were granted INSERT
    columns: dict[str, Column]

    def referring_to(self, table: str) -> list[Column]:
        """Return the columns with a foreign key to that table."""
        return [column for column in self.columns.values() if column.references == table]


@dataclass(frozen=True, slots=True)
class Routine:
    """A function or procedure of the platform, in any schema."""

    sql: str
    source: str  # empty for a body that PostgreSQL has bound
    definition: str
    is_definer: bool
    has_search_path: bool


@dataclass(frozen=True, slots=True)
class Trigger:
    """An enabled trigger of the platform."""

    name: str
    table: str
    routine: str  # Routine.sql
    definition: str


@dataclass(frozen=True, slots=True)
class Catalog:
    """The platform's objects at one moment."""

    tables: dict[str, Table]
    routines: dict[str, Routine]
    triggers: list[Trigger]


@dataclass(frozen=True, slots=True)
class Need:
    """A column of the contract."""

    name: str
    type: str
    is_ours: bool = False  # it holds only what we store there

    def accepts(self, column: Column) -> bool:
        """Return whether the column's type is of the right family."""
        if self.type.startswith("mdm.") or self.type.endswith("|enum"):
            return column.family in ("E", "S")
        return column.family == FAMILIES.get(self.type, self.type.replace("jsonb", "json"))


@dataclass(frozen=True, slots=True)
class Contract:
    """The entries of sql/platform/needs.sql and sql/kinds/platform/needs.sql."""

    entries: list[dict[str, Any]]

    @property
    def tables(self) -> list[str]:
        """The names of its tables."""
        return list(dict.fromkeys(entry["table"] for entry in self.entries if "table" in entry))

    def values(self, table: str, key: str) -> list[str]:
        """Return one of the lists that the entries have for a table, such as `references`."""
        lists = (entry.get(key, ()) for entry in self.entries if entry.get("table") == table)
        return list(dict.fromkeys(value for values in lists for value in values))

    def needs(self, table: str) -> dict[str, Need]:
        """Return the columns of a table by their names."""
        columns = (text.split() for text in self.values(table, "columns"))
        return {name: Need(name, type_name, bool(default)) for name, type_name, *default in columns}

    def is_written(self, table: str) -> bool:
        """Return whether jobs insert or update rows of a table."""
        return any(entry.get("table") == table and entry.keys() & {"insert", "update"} for entry in self.entries)

    def labels(self) -> dict[str, list[str]]:
        """Return the labels of each enum."""
        found = {"mdm.virus_scan_status": ["uploading"]}  # for a platform whose rows precede their uploads
        for entry in self.entries:
            if "type" in entry:
                found.setdefault(f"mdm.{entry['type']}", []).extend(entry["labels"])
        return found


def read_contract(conn: Connection) -> Contract:
    """Return the contract that the inventory has left in the session."""
    return Contract(scalar(conn, "select current_setting('mdm.contract')::jsonb"))


def read_catalog(conn: Connection) -> Catalog:
    """Read the platform's objects, with every name qualified."""
    with conn.transaction(force_rollback=True):
        conn.execute("set local search_path = pg_catalog")
        columns: dict[str, dict[str, Column]] = {}
        for table, *column in conn.execute(COLUMNS):
            columns.setdefault(table, {})[column[0]] = Column(*column)
        rows: list[Any] = [(*row, columns.get(row[0], {})) for row in conn.execute(TABLES)]
        return Catalog(
            tables={row[0]: Table(*row) for row in rows},
            routines={row[0]: Routine(*row) for row in conn.execute(ROUTINES)},
            triggers=[Trigger(*row) for row in conn.execute(TRIGGERS)],
        )
