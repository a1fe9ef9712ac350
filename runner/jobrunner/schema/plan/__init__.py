"""Write the whole migration for a platform that has its own tables, but no old queue.

The installer's checks find the obstacles. Each gets a statement, which is rehearsed in a transaction that is rolled
back. Then the checks run again, until they find nothing new.

Proposals follow from the structure of the platform's tables, and never from a list of synonyms.
"""

from typing import Final

from jobrunner.db.dsn_function import Dsn
from jobrunner.errors import SchemaError
from jobrunner.schema.files import obstacle_files, phase_files, text_of
from jobrunner.schema.plain import plain_sql
from jobrunner.schema.plan import columns, entities, remedies, renames, roles, routines, text, values, webhooks
from jobrunner.schema.plan.catalog import read_catalog, read_contract
from jobrunner.schema.plan.draft import Draft, listed
from jobrunner.schema.queries import bookkeeping
from jobrunner.schema.session import (
    REPORT,
    Connection,
    list_migrations,
    load_migration_texts,
    open_connection,
    prepare,
    run_check,
    run_files,
)

SETTINGS: Final = frozendict(
    {"lock_timeout": "10s", "mdm.engine_only": "off", "mdm.no_roles": "off", "mdm.is_planning": "on"}
)
ADVISED_INDEXES: Final = "kinds/setup/indexes.sql"
LOCKING: Final = "kinds/setup/lock_tables.sql"
UPDATE_TRIGGERS: Final = "kinds/setup/update_triggers.sql"


def plan(dsn: Dsn) -> str:
    """Return an SQL file that adapts the platform's tables, and installs mdm jobs. Changes nothing.

    Raises ConnectError, or SchemaError if the database is not such a platform's, or the login cannot install.
    """
    with open_connection(dsn) as conn, conn.transaction(force_rollback=True):
        draft = _begin(conn)
        roles.create_roles(draft)
        for enum, labels in draft.contract.labels().items():
            columns.add_labels(draft, enum, labels)
        webhooks.set_outbox_aside(draft)
        renames.rename_tables(draft)
        renames.rename_columns(draft)
        values.derive_tenants(draft)
        webhooks.connect_endpoints(draft)
        values.fill_authors(draft)
        _remove_obstacles(draft)
        columns.default_rows_to_pending(draft)
        routines.follow_renames(draft)
        values.add_principals(draft)
        entities.choose_vectors(draft)
        routines.let_jobs_fire_triggers(draft)
        run_files(conn, [UPDATE_TRIGGERS])
        entities.keep_reindex_out_of_triggers(draft)
        entities.explain_imports(draft)
        entities.ask_when_to_scan(draft)
        values.keep_long_texts_savable(draft)
        webhooks.feed_outbox(draft)
        roles.give_entities_an_owner(draft)
        roles.admit_application(draft)
        if draft.has_step(" add column "):
            note = 'Each "add column" here also widens select * and new.*. If a trigger or your code copies whole rows'
            draft.ask(f"{note} into another table, as for a history, add the column there too.")
        if missing := [name for name in draft.contract.tables if name not in draft.catalog.tables]:
            draft.propose(note=f"We create these tables, and ignore such data under other names: {listed(missing)}.")
    return text.render(draft.steps, draft.owner, text_of(LOCKING), plain_sql())


def _begin(conn: Connection) -> Draft:
    """Refuse the databases that need another way, and run the preflight up to its search for obstacles."""
    if bookkeeping.is_installed(conn):
        raise SchemaError("mdm jobs is already installed, and --plan is for a first installation: use --check or --sql")
    prepare(conn)
    bookkeeping.configure(conn, SETTINGS)
    run_check(conn, "setup/check_database.sql")
    run_files(conn, phase_files("inventory"))
    catalog, contract = read_catalog(conn), read_contract(conn)
    if "aa_job" in catalog.tables:
        raise SchemaError(
            "the platform has a queue of its own, mdm.aa_job, whose jobs must be moved: follow"
            " docs/built-in-jobs/platform-tables.md"
        )
    if catalog.tables.keys().isdisjoint(contract.tables):
        raise SchemaError(
            "schema mdm has no table of a platform, such as aa_tenant: run your own migrations first, or install"
            " without --plan"
        )
    draft = Draft(conn, contract, roles.find_owner(conn, catalog, contract))
    list_migrations(conn)
    load_migration_texts(conn)
    preflight = phase_files("preflight")
    run_files(conn, [*preflight[: preflight.index(obstacle_files()[0])], LOCKING])
    roles.lock_tables(draft)
    return draft


def _remove_obstacles(draft: Draft) -> None:
    checks = obstacle_files()
    files = [*phase_files("inventory"), *checks[: checks.index(REPORT)], ADVISED_INDEXES]
    seen: set[str] = set()
    while True:
        run_files(draft.conn, files)
        new = {each["problem"]: each for each in bookkeeping.obstacles(draft.conn) if each["problem"] not in seen}
        if not new:
            return
        turns = {problem: remedies.turn_of(draft, obstacle) for problem, obstacle in new.items()}
        for problem, obstacle in new.items():
            if turns[problem] == min(turns.values()):
                seen.add(problem)
                remedies.remove(draft, obstacle)
