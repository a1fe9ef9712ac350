"""The roles, the logins and their grants."""

from collections import Counter
from typing import Final

from jobrunner.errors import SchemaError
from jobrunner.schema.plan.catalog import Catalog, Connection, Contract
from jobrunner.schema.plan.draft import Draft, Part, dollar_quoted, listed, literal
from jobrunner.schema.plan.values import RUNNER
from jobrunner.schema.queries.bookkeeping import scalar

PAGE: Final = "docs/built-in-jobs/new-platform.md"
INDEXER: Final = "indexer"
LARGEST_DATABASE_MB: Final = 100  # rewriting that much takes about two seconds
UPLOAD_FUNCTIONS: Final = (
    "mdm.import_attributes, mdm.create_import, mdm.check_import, mdm.submit_import,\n"
    "  mdm.import_progress, mdm.import_rejects"
)
# A table's new owner also gets its sequences. They come last, because an insert takes them in that order.
TABLES: Final = """pg_class
  where relnamespace = 'mdm'::regnamespace and relkind in ('r', 'p', 'S') and pg_has_role(relowner, 'usage')"""
LOCK_TABLES: Final = f"""\
do $$ begin perform pg_temp.lock_tables(array(select oid from {TABLES}
  order by relkind = 'S')); end $$;"""


def find_owner(conn: Connection, catalog: Catalog, contract: Contract) -> str:
    """Return the role that owns most of the platform's tables. Raises SchemaError if this login cannot install."""
    owners = Counter(table.owner for name, table in catalog.tables.items() if name in contract.tables)
    [(owner, _)] = owners.most_common(1)
    schema_owner = scalar(conn, "select nspowner::regrole::text from pg_namespace where nspname = 'mdm'")
    needed = list(dict.fromkeys([*owners, schema_owner]))
    is_separate = """
        select r.rolsuper or bool_and(o.oid <> r.oid and pg_has_role(o.oid, 'usage'))
        from pg_roles r, unnest(%s::regrole[]) o (oid)
        where r.rolname = current_user
        group by r.rolsuper"""
    if not scalar(conn, is_separate, (needed,)):
        raise SchemaError(
            f"the installer must be a login of its own, with CREATEROLE, that is a member of {' and '.join(needed)}:"
            f" see {PAGE}#write-the-file"
        )
    return owner


def lock_tables(draft: Draft) -> None:
    """Take all locks at once, as the file does, so that the rehearsal cannot deadlock with the application.

    Raises SchemaError if the tables are so large that the rehearsal would keep the application waiting.
    """
    megabytes = scalar(draft.conn, f"select coalesce(sum(pg_total_relation_size(oid)), 0)::bigint >> 20 from {TABLES}")
    if megabytes > LARGEST_DATABASE_MB:
        raise SchemaError(
            f"the tables of schema mdm hold {megabytes} MB, and --plan would lock them while it tries to rewrite some:"
            f" use a database with at most {LARGEST_DATABASE_MB} MB, such as a copy from `pg_dump --schema-only`"
        )
    draft.conn.execute(LOCK_TABLES)


def create_roles(draft: Draft) -> None:
    """Create the roles that the platform's part names, and the runners' logins."""
    draft.propose(_create_role("mdm_owner"), part=Part.ROLES)
    draft.propose(
        _create_role(RUNNER, " login"),
        _create_role(INDEXER, " login"),
        note=f"The logins {RUNNER} and {INDEXER} run the jobs of all tenants, and build indexes. They are created"
        " without a password. If you use these names for something else, change them throughout.",
        part=Part.ROLES,
    )
    draft.propose(f"grant mdm_worker to {RUNNER};", f"grant mdm_indexer to {INDEXER};", part=Part.CONNECT)


def give_entities_an_owner(draft: Draft) -> None:
    """The indexer gets all privileges of the owner of the entities, so that role must own nothing else."""
    table = draft.table("ddm_entity")
    if table is None:
        return
    role = table.owner
    if role == draft.owner or any(each.owner == role for each in draft.catalog.tables.values() if each is not table):
        role = draft.quoted(f"{table.owner.strip('"')}_entities")
        draft.propose(
            _create_role(role),
            f"grant {role} to {table.owner};",
            f"grant usage, create on schema mdm to {role};",
            part=Part.ROLES,
        )
        draft.confirm(
            f"{table.name} goes to the role {role}, so that the indexer owns nothing else. {table.owner} is a member."
            " When a foreign key cascades to the table, its triggers run as that role, so grant it what they use.",
            f"alter table {table.sql} owner to {role};",
        )
    draft.propose(f"grant {role} to mdm_indexer;", part=Part.CONNECT)


def admit_application(draft: Draft) -> None:
    """Let the roles that write the platform's tables enqueue jobs and upload imports."""
    names = listed(draft.writers) or "<your application's login>"
    statements = [f"grant mdm_producer to {names};", f"grant execute on function {UPLOAD_FUNCTIONS} to {names};"]
    statements += [
        f"grant select, insert, update on mdm.{name} to {names};"
        for name in ("aa_import", "aa_import_row")
        if name not in draft.catalog.tables
    ]
    statements.append("perform mdm.admit_schema_owner();")  # which depends on who the application is
    if draft.writers:
        note = f"Your application is {names}. It may enqueue jobs, and upload imports."
        draft.propose(*statements, note=note, part=Part.CONNECT)
    else:
        draft.ask("Which login may enqueue jobs, and upload imports?", *statements, part=Part.CONNECT)


def _create_role(name: str, options: str = "") -> str:
    """Roles belong to the server, where another database may have run the file before."""
    block = f" begin if to_regrole({literal(name)}) is null then create role {name}{options}; end if; end "
    return f"do {dollar_quoted(block)};"
