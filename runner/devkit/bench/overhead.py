"""The scenario overhead: what the application's own writes cost the database once we are installed."""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from statistics import geometric_mean
from typing import Final
from uuid import uuid4

from entity_costs import cpu_seconds
from figures import ratio_text
from kit import Bench, durable_server
from overhead_databases import ROLES, TENANT, TYPE, Setup, connect_application, database
from paces import connect
from tables import Connection, number_of

SCENARIO: Final = "overhead"
CALLS: Final = 20  # in a slice of single writes
UPDATE: Final = """
    update mdm.ddm_entity set attributes = attributes || jsonb_build_object('city', %(word)s::text) where {where}"""
INSERT: Final = """
    insert into mdm.ddm_entity (tenant_id, entity_type_id, {key}, attributes{name})
    select %(tenant)s, %(type)s, gen_random_uuid(), jsonb_build_object('city', %(word)s::text){a_name}"""
EVENT: Final = """
    insert into mdm.{outbox} (tenant_id, event_type, {object}_type, {object}_id, payload)
    values (%(tenant)s, 'entity.approved', 'entity', %(id)s, '{{}}')"""
ATTACHMENT: Final = """
    insert into mdm.ddm_attachment
      (tenant_id, entity_id, file_name, content_type, size_bytes, storage_key, virus_scan_status)
    values (%(tenant)s, %(id)s, 'contract.pdf', 'application/pdf', 10, gen_random_uuid(), 'pending')"""
MAIL: Final = "select mdm.send_email(%(tenant)s, array['ada@example.org'], 'News', 'Hello')"
ENQUEUE: Final = "select mdm.enqueue_job('noop', '{{}}', %(tenant)s)"
STORED: Final = f"select array(select id from mdm.ddm_entity where tenant_id = '{TENANT}' limit 1000)"
LAST_IDS: Final = """
    select (select coalesce(max(id), 0) from mdm.aa_job), (select coalesce(max(id), 0) from mdm.aa_outbox_event)"""


@dataclass(frozen=True, slots=True)
class Write:
    """One statement of the application, which is its own transaction."""

    name: str
    sql: str
    rows: int = 1
    job_kind: str = "outbox_dispatch"
    is_entity: bool = False
    needs_us: bool = False


UPDATE_ONE: Final = Write("Update one entity", UPDATE.format(where="id = %(id)s"), is_entity=True)
UPDATE_MANY: Final = Write("Update 1,000", UPDATE.format(where="id = any (%(ids)s)"), 1000, is_entity=True)
ENQUEUE_ONE: Final = Write("An enqueue", ENQUEUE, job_kind="noop", needs_us=True)
WRITES: Final = (
    UPDATE_ONE,
    UPDATE_MANY,
    Write("Insert one entity", INSERT, is_entity=True),
    Write("Insert 1,000", INSERT + " from unnest(%(ids)s)", 1000, is_entity=True),
    Write("An event", EVENT),
    Write("An attachment", ATTACHMENT, job_kind="virus_scan"),
    Write("A mail", MAIL, job_kind="email_send", needs_us=True),
    ENQUEUE_ONE,
)

POLICIES: Final = Setup("policies")
NO_POLICIES: Final = Setup("no policies", has_policies=False)
STAND_INS: Final = Setup("stand-ins", is_platform=False, has_policies=False)
WITHOUT_US: Final = frozendict(
    {each.has_policies: replace(each, name="without us", is_installed=False) for each in (POLICIES, NO_POLICIES)}
)
DEARER_CASES: Final = (
    Setup("another login is bound", bound_login="indexer"),
    Setup("the writer's login is bound", bound_login="plat_app"),
    Setup("SERIALIZABLE", isolation="serializable"),
)
DEARER_WRITES: Final = (UPDATE_ONE, UPDATE_MANY, ENQUEUE_ONE)
Costs = Mapping[tuple[Write, Setup], Sequence[float]]  # the milliseconds of CPU for each row, by slice


@dataclass(frozen=True, slots=True)
class Writer:
    """The application's session in one database, and a superuser's, which checks the effects."""

    setup: Setup
    application: Connection
    inspector: Connection
    ids: list[object]

    def measure(self, write: Write, rows: int) -> float:
        """Write so many rows, check their effects, and return the milliseconds of CPU for each."""
        word = f"w{uuid4().hex}"
        statement = write.sql.format_map(self.setup.names).encode()
        values = {"tenant": TENANT, "type": TYPE, "word": word, "ids": self.ids[:rows]}
        ids = self.ids[: rows if write.rows == 1 else 1]
        last_ids = self.inspector.execute(LAST_IDS).fetchall()[0] if self.setup.is_installed else None
        began = cpu_seconds(self.application)
        written = sum(self.application.execute(statement, values | {"id": each}).rowcount for each in ids)
        seconds = cpu_seconds(self.application) - began
        self._expect(write, "rows", written, rows)
        if last_ids:
            self._check_our_effects(write, word, rows, len(ids), *last_ids)
        return 1000 * seconds / rows

    def _check_our_effects(self, write: Write, word: str, rows: int, commits: int, job: int, event: int) -> None:
        def count(rows: str) -> int:
            return number_of(self.inspector, f"select count(*) from mdm.{rows}")

        if write.is_entity:
            self._expect(write, "vectors", count(f"ddm_entity where search_vector @@ '{word}'"), rows)
            if not self.setup.is_platform:  # only the platform's triggers write events
                return
        if write.job_kind == "outbox_dispatch":
            self._expect(write, "events", count(f"aa_outbox_event where id > {event}"), rows)
        self._expect(write, "jobs", count(f"aa_job where id > {job} and job_kind = '{write.job_kind}'"), commits)

    def _expect(self, write: Write, what: str, found: int, least: int) -> None:
        if found < least:
            raise SystemExit(f"bench: {_label(self.setup)}, {write.name}: found {found} of {least} {what}")


def overhead(bench: Bench) -> None:
    """Let all databases take turns at each write, and compare the CPU of the application's backends."""
    commits = ("", *bench.options.against)
    platforms = [replace(setup, commit=commit) for setup in (POLICIES, NO_POLICIES) for commit in commits]
    stand_ins = [replace(STAND_INS, commit=commit) for commit in commits] if bench.options.against else []
    # On a server of its own, the installer creates our roles, and so may grant them.
    with durable_server(bench.options) as own, ExitStack() as stack:
        with connect(own.server.dsn("postgres")) as conn:
            conn.execute(ROLES)
        dsns = {each: stack.enter_context(database(own, each)) for each in (*WITHOUT_US.values(), *platforms)}
        dsns |= {each: stack.enter_context(database(own, each, like=dsns[POLICIES])) for each in DEARER_CASES}
        dsns |= {each: stack.enter_context(database(own, each)) for each in stand_ins}
        costs = _take_turns(bench, dsns)
    _report(bench, costs)
    _print_tables(bench, costs)


def _take_turns(bench: Bench, dsns: Mapping[Setup, str]) -> Costs:
    costs: dict[tuple[Write, Setup], list[float]] = defaultdict(list)
    with ExitStack() as stack:
        writers = []
        for setup, dsn in dsns.items():
            inspector = stack.enter_context(connect(dsn))
            [(ids,)] = inspector.execute(STORED.encode()).fetchall()
            writers.append(Writer(setup, stack.enter_context(connect_application(dsn, setup)), inspector, ids))
        for write in sorted(WRITES, key=lambda each: each.rows):  # the large statements last, as they fill the tables
            rows = CALLS if write.rows == 1 or bench.quick else write.rows
            slices = {writer.setup: _slices(bench, writer.setup, write) for writer in writers}
            for writer in writers:
                if slices[writer.setup]:
                    writer.measure(write, CALLS)  # compiles the functions
            for turn in range(max(slices.values())):
                for writer in writers:
                    if turn < slices[writer.setup]:
                        costs[write, writer.setup].append(writer.measure(write, rows))
                writers.reverse()
    return costs


def _slices(bench: Bench, setup: Setup, write: Write) -> int:
    """Return the number of rounds in which a database takes part."""
    if (write.needs_us and not setup.is_installed) or (setup in DEARER_CASES and write not in DEARER_WRITES):
        return 0
    if not setup.is_platform:  # two commits differ by a few percent there, and a slice is short
        return 4 * bench.options.slices
    if write.rows == 1:
        return bench.options.slices
    return 2 if setup.commit else max(2, bench.options.slices // 2)  # each can take seconds


def _baseline(write: Write, setup: Setup) -> Setup | None:
    """Return the same platform without us, or for a call of ours, the installation without policies."""
    if not (setup.is_platform and setup.is_installed):
        return None
    if write.needs_us:
        return replace(NO_POLICIES, commit=setup.commit) if setup.has_policies else None
    return WITHOUT_US[setup.has_policies]


def _label(setup: Setup) -> str:
    return f"{setup.name} at {setup.commit}" if setup.commit else setup.name


def _report(bench: Bench, costs: Costs) -> None:
    for write in WRITES:
        for setup in dict.fromkeys(setup for _, setup in costs if (write, setup) in costs):
            ours = costs[write, setup]
            measure = f"{write.name}, {_label(setup)}"
            if baseline := _baseline(write, setup):
                bench.compare(SCENARIO, measure, ours, "ms/row", costs[write, baseline], baseline.name)
            for commit in () if setup.commit else bench.options.against:
                if then := costs.get((write, replace(setup, commit=commit))):
                    bench.compare(SCENARIO, measure, ours, "ms/row", then, commit)


def _print_tables(bench: Bench, costs: Costs) -> None:
    def milliseconds(write: Write, setup: Setup) -> str:
        return f"{geometric_mean(costs[write, setup]):.2f} ms" if (write, setup) in costs else ""

    def ratio(write: Write, setup: Setup) -> str:
        baseline = _baseline(write, setup)
        return ratio_text(costs[write, setup], costs[write, baseline]) if baseline else ""

    setups = (POLICIES, NO_POLICIES)
    rows = [
        [
            write.name,
            milliseconds(write, WITHOUT_US[True]),
            *(cell(write, setup) for setup in setups for cell in (milliseconds, ratio)),
        ]
        for write in WRITES
    ]
    bench.table(["Write", "Without us", "With policies", "Ratio", "Without policies", "Ratio"], rows)
    rows = [[setup.name, *(ratio(write, setup) for write in DEARER_WRITES)] for setup in DEARER_CASES]
    bench.table(["With policies, and", *(write.name for write in DEARER_WRITES)], rows)
