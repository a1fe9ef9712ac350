"""Read the functions of schema mdm from the catalog, and find the SQLSTATEs that each can raise."""

import re
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

import psycopg

Connection = psycopg.Connection[Any]

SQLSTATE: Final = re.compile(r"'(MJ00[1-9])'")
CAUGHT: Final = re.compile(r"(?:when|or) sqlstate '(MJ00[1-9])'")
CALL: Final = re.compile(r"\bmdm\.(\w+)\s*\(")
NOT_CODE: Final = re.compile(r"--[^\n]*|'[^']*'")


class Function(NamedTuple):
    """A function or procedure of schema mdm, as the catalog has it."""

    name: str
    kind: str  # f or p
    arguments: str
    result: str | None
    comment: str
    source: str
    roles: list[str]


def functions(conn: Connection) -> list[Function]:
    """Return all functions of the job system, private ones included."""
    rows = conn.execute(
        """
        select p.proname, p.prokind::text, pg_get_function_arguments(p.oid), pg_get_function_result(p.oid),
          coalesce(obj_description(p.oid, 'pg_proc'), ''), p.prosrc,
          array(
            select case when a.grantee = 0 then 'PUBLIC' else a.grantee::regrole::text end
            from aclexplode(coalesce(p.proacl, acldefault('f', p.proowner))) a
            where a.privilege_type = 'EXECUTE' and a.grantee <> p.proowner
            order by 1)
        from pg_proc p
        where p.pronamespace = 'mdm'::regnamespace
        order by p.proname
        """
    )
    return [Function(*row) for row in rows]


def raised(every: Sequence[Function]) -> dict[str, set[str]]:
    """Return for each function the SQLSTATEs that it raises itself or through private functions that it calls."""
    result = {f.name: set(SQLSTATE.findall(f.source)) - set(CAUGHT.findall(f.source)) for f in every}
    calls = {f.name: {name for name in _calls(f.source) if name in result and name.startswith("_")} for f in every}
    changed = True
    while changed:
        changed = False
        for name, callees in calls.items():
            more = set().union(*(result[callee] for callee in callees)) - result[name]
            result[name] |= more
            changed = changed or bool(more)
    return result


def _calls(source: str) -> set[str]:
    """Return the functions of mdm that a body calls; what a "when others" catches does not get out."""
    return set() if "when others" in source else set(CALL.findall(NOT_CODE.sub("", source)))
