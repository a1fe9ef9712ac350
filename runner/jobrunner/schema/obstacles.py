"""Runs the installer's checks of a platform's tables for `doctor`, as any login and also on a standby."""

from dataclasses import dataclass
from typing import Final

from jobrunner.schema.files import phase_files
from jobrunner.schema.queries import bookkeeping
from jobrunner.schema.queries.copies import losses
from jobrunner.schema.session import Connection, run_files

# `doctor` has its own checks of names and policies.
CONTRACT_CHECKS: Final = tuple(
    f"setup/obstacles/{name}.sql" for name in ("types", "columns", "tables", "privileges", "tenant_setting")
)


@dataclass(frozen=True, slots=True)
class Obstacle:
    """One way in which the platform's tables break the contract."""

    problem: str
    kinds: tuple[str, ...]  # empty if it concerns the engine, and so every kind
    cure: tuple[str, ...]  # SQL statements


def find_obstacles(conn: Connection) -> list[Obstacle]:
    """Compare an installation with the contract, leaving out what is optional."""
    with conn.transaction(force_rollback=True):
        has_kinds = bookkeeping.has_kinds(conn)
        copy = losses(conn)
        settings = {
            "mdm.is_doctor": "on",
            "mdm.adopting": "owners" if copy.lacks_owners else "",
            "mdm.has_kinds": str(has_kinds),
            "mdm.with_kinds": str(has_kinds),
        }
        bookkeeping.configure(conn, settings)
        run_files(conn, [*phase_files("inventory", engine_only=not has_kinds), "setup/obstacles/survey.sql"])
        bookkeeping.configure(conn, {"mdm.owner": copy.owner})
        run_files(conn, CONTRACT_CHECKS)
        found = [each for each in bookkeeping.obstacles(conn) if each["stops"] != "never"]
    obstacles = []
    for problem in dict.fromkeys(each["problem"] for each in found):
        same = [each for each in found if each["problem"] == problem]
        is_of_engine = not all(each["kinds"] for each in same)
        kinds = set() if is_of_engine else {kind for each in same for kind in each["kinds"]}
        cure = dict.fromkeys(statement for each in same for statement in each["cure"] or ())
        obstacles.append(Obstacle(problem, tuple(sorted(kinds)), tuple(cure)))
    return obstacles


def find_hidden_rows(conn: Connection) -> list[tuple[str, str]]:
    """Run the installer's check of policies, as any login can. Return each problem with its remedy."""
    with conn.transaction(force_rollback=True):
        contract = phase_files("inventory", engine_only=not bookkeeping.has_kinds(conn))
        bookkeeping.configure(conn, {"mdm.owner": losses(conn).owner, "mdm.obstacles": "[]"})
        run_files(conn, [*contract, "setup/obstacles/hidden_rows.sql", "setup/obstacles/policies.sql"])
        findings = [each["finding"] for each in bookkeeping.obstacles(conn)]
    return sorted({(each["problem"], each["remedy"]) for each in findings})


def find_blocking_functions(conn: Connection) -> dict[str, str]:
    """Run the installer's check of functions for search vectors. Return the remedy for each problem."""
    with conn.transaction(force_rollback=True):
        bookkeeping.configure(conn, {"mdm.is_doctor": "on"})
        run_files(conn, ["kinds/setup/blocking_functions.sql"])
        return bookkeeping.blocking_functions(conn)


def find_plan_conditions(conn: Connection) -> list[tuple[str, str, bool]]:
    """Run the installer's check of triggers. Return each problem with its remedy, and whether it loses data."""
    with conn.transaction(force_rollback=True):
        bookkeeping.configure(conn, {"mdm.is_doctor": "on"})
        run_files(conn, ["kinds/setup/update_triggers.sql", "kinds/setup/compat/plan_conditions.sql"])
        return [(each["problem"], each["remedy"], each["loses_data"]) for each in bookkeeping.plan_conditions(conn)]
