"""The steps of the file, and their rehearsal."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Any, Final, LiteralString

import psycopg
from psycopg import sql

from jobrunner.schema.plan.catalog import Catalog, Connection, Contract, Table, read_catalog
from jobrunner.schema.queries.bookkeeping import scalar

# These say nothing about the statement that meets them.
TRANSIENT: Final = (psycopg.errors.LockNotAvailable, psycopg.errors.DeadlockDetected, psycopg.errors.QueryCanceled)


class Part(Enum):
    """The parts of the file, in the order in which they run."""

    LABELS = auto()  # committed first, because a transaction cannot use the enum labels that it adds
    ROLES = auto()
    TABLES = auto()  # runs as the platform's owner
    CONNECT = auto()  # runs after the installation, and so cannot be rehearsed


@dataclass(frozen=True, slots=True)
class Step:
    """Some statements, and what their reader must know."""

    part: Part
    statements: Sequence[str]
    note: str = ""  # stands at the top of the file
    is_rename: bool = False
    is_open: bool = False  # the file stops here
    is_live: bool = False  # otherwise the statements of an open step are only examples


@dataclass(frozen=True, slots=True)
class Rename:
    """A new name for a column of `table`, or else for a table or type."""

    old: str
    new: str
    table: str | None = None


@dataclass(slots=True)
class Draft:
    """The file so far. The connection's transaction holds the effect of its steps, and must be rolled back."""

    conn: Connection
    contract: Contract
    owner: str
    steps: list[Step] = field(default_factory=list)
    renames: list[Rename] = field(default_factory=list)
    ambiguous: set[tuple[str, str]] = field(default_factory=set)  # missing columns that may have another name
    indexes: list[str] = field(default_factory=list)  # their statements, which become one step
    outbox: str | None = None  # the platform's table that feeds ours
    _catalog: Catalog | None = None

    @property
    def catalog(self) -> Catalog:
        """The platform's objects after the steps so far."""
        if self._catalog is None:
            self._catalog = read_catalog(self.conn)
        return self._catalog

    @property
    def writers(self) -> list[str]:
        """The application's roles: those that were granted INSERT on a table of the contract."""
        tables = [table for name, table in self.catalog.tables.items() if name in self.contract.tables]
        return sorted({role for table in tables for role in table.writers} - {self.owner, "mdm_owner"})

    def table(self, name: str) -> Table | None:
        """Return a table of the platform, unless it is missing or a view."""
        found = self.catalog.tables.get(name)
        return None if found is None or found.is_view else found

    def other_tables(self) -> list[Table]:
        """Return the platform's tables that the contract does not name."""
        ours = self.contract.tables
        return [table for table in self.catalog.tables.values() if table.name not in ours and not table.is_view]

    def propose(self, *statements: str, note: str = "", part: Part = Part.TABLES, is_rename: bool = False) -> bool:
        """Add a step, and return whether it works. If the database refuses it, it becomes an open decision."""
        refusal = None if part is Part.CONNECT else self.rehearse(*statements, as_owner=part is not Part.ROLES)
        if refusal is None:
            self.steps.append(Step(part, statements, note, is_rename))
        else:
            self.ask(f"{note} The database refuses our proposal ({refusal}), so correct it.", *statements, part=part)
        return refusal is None

    def rename(self, statement: str, rename: Rename, note: str) -> bool:
        """Propose a rename that the platform's functions must follow."""
        works = self.propose(statement, note=note, is_rename=True)
        if works:
            self.renames.append(rename)
        return works

    def ask(self, note: str, *examples: str, part: Part = Part.TABLES) -> None:
        """Add an open decision."""
        self.steps.append(Step(part, examples, note.strip(), is_open=True))

    def confirm(self, note: str, *statements: str) -> None:
        """Add a step that could change what the application's statements do, and so needs the reader's consent."""
        if self.propose(*statements, note=note):
            self.steps[-1] = Step(Part.TABLES, statements, note, is_open=True, is_live=True)

    def has_step(self, text: str) -> bool:
        """Return whether a statement of the file contains this text."""
        return any(text in statement for step in self.steps for statement in step.statements)

    def rehearse(self, *statements: str, as_owner: bool = True) -> str | None:
        """Run statements without adding a step. If one fails, undo them all, and return its error."""
        if not statements:
            return None
        self._catalog = None
        try:
            with self.conn.transaction():
                self.conn.execute(f"set local role {self.owner if as_owner else 'none'}".encode())
                for statement in statements:
                    self.conn.execute(statement.encode())
                self.conn.execute("set constraints all immediate; reset role")
        except psycopg.errors.UnsafeNewEnumValueUsage:
            return None  # the file will have committed the label
        except TRANSIENT:
            raise
        except psycopg.Error as error:
            if self.conn.broken:
                raise
            return error.diag.message_primary
        return None

    def rows(self, query: LiteralString, *parameters: object) -> list[Any]:
        """Return the rows of a query on the catalogs, with every name qualified."""
        with self.conn.transaction(force_rollback=True):
            self.conn.execute("set local search_path = pg_catalog")
            return self.conn.execute(query, parameters).fetchall()

    def value(self, query: str) -> Any:
        """Return the value of a query on the platform's rows, or None if it fails. Its effects are undone."""
        try:
            with self.conn.transaction(force_rollback=True):
                self.conn.execute(f"set local role {self.owner}".encode())
                return next(self.conn.execute(query.encode()), [None])[0]
        except TRANSIENT:
            raise
        except psycopg.DatabaseError:
            return None

    def quoted(self, name: str) -> str:
        """Return a name as a statement spells it."""
        return str(scalar(self.conn, "select quote_ident(%s)", (name,)))

    def has_type(self, name: str) -> bool:
        """Return whether a type with this qualified name exists."""
        return bool(scalar(self.conn, "select to_regtype(%s) is not null", (name,)))


def literal(text: str) -> str:
    """Return a text as an SQL constant."""
    return sql.quote(text).strip()


def dollar_quoted(text: str, tag: str = "") -> str:
    """Return a text as an SQL constant that keeps its quotes as they are."""
    while f"${tag}$" in f"{text}$":
        tag += "_"
    return f"${tag}${text}${tag}$"


def listed(names: Iterable[str]) -> str:
    """Join names with commas."""
    return ", ".join(names)
