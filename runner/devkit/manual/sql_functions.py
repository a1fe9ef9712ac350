"""Render the reference of the public SQL functions."""

from __future__ import annotations

import re
from typing import Final

from devkit.manual.catalog import Connection, Function, documented, functions
from devkit.manual.markup import prose

# Heading, roles that make a function belong to it (the first that fits), what it is about.
AUDIENCES: Final = (
    ("For producers", {"mdm_producer"}, "Enqueue jobs and look them up."),
    ("For workers", {"mdm_worker"}, "Claim and complete jobs, and run maintenance."),
    ("For administrators", {"mdm_admin"}, "Manage jobs, kinds and schedules, and monitor the queue."),
    ("For every login", {"PUBLIC"}, "These need no role."),
)


def render(conn: Connection) -> str:
    """Render the public functions, by who may call them."""
    every = functions(conn)
    codes = documented(every)
    public = [f for f in every if not f.name.startswith("_")]
    parts = [
        "# SQL functions\n",
        "The public functions of schema `mdm`. Optional parameters come last, and NULL selects their default. "
        "A released function keeps its parameters and result columns.\n",
        "See also [error codes](sqlstates.md) and [tables and views](tables.md).\n",
    ]
    left = [f for f in public if f.result != "trigger"]
    for heading, roles, about in AUDIENCES:
        here = [f for f in left if roles & set(f.roles)]
        left = [f for f in left if f not in here]
        parts += [f"## {heading}\n", f"{about}\n", *(_function(f, codes[f.name]) for f in here)]
    if left:
        about = "SQL handlers and hooks run as `mdm_owner` and can also call these."
        parts += ["## For job kinds\n", f"{about}\n", *(_function(f, codes[f.name]) for f in left)]
    triggers = [f for f in public if f.result == "trigger"]
    if triggers:
        parts += ["## Trigger functions\n", *(_function(f, codes[f.name]) for f in triggers)]
    return "\n".join(parts)


def _function(f: Function, codes: set[str]) -> str:
    arguments = _cut_types(f.arguments).replace(", p_", ",\n  p_")
    arguments = f"\n  {arguments}" if "\n" in arguments else arguments
    result = f" returns {_lower_table(f.result)}" if f.kind == "f" and f.result else ""
    verb = "call" if f.kind == "p" else "function"
    lines = [
        f"### {f.name}\n",
        "```text",
        f"{verb} mdm.{f.name}({arguments}){result}",
        "```\n",
        f"{prose(f.comment)}\n",
    ]
    if codes:
        states = ", ".join(f"[{code}](sqlstates.md#{code.lower()})" for code in sorted(codes))
        lines.append(f"May raise: {states}.\n")
    lines.append(f"Granted to: {', '.join(f'`{role}`' for role in f.roles) or 'the owner only'}.\n")
    return "\n".join(lines)


def _cut_types(arguments: str) -> str:
    """Write defaults as a person would: default '{}' instead of DEFAULT '{}'::jsonb."""
    text = re.sub(r"DEFAULT NULL::[\w ]+(\[\])?", "default null", arguments)
    text = re.sub(r"DEFAULT ('[^']*')::[\w ]+", r"default \1", text)
    text = text.replace("DEFAULT ", "default ").replace("timestamp with time zone", "timestamptz")
    return re.sub(r"^IN |(?<=, )IN ", "", text).replace("double precision", "float8")


def _lower_table(result: str) -> str:
    text = result.replace("TABLE(", "table (").replace("SETOF ", "setof ")
    return text.replace("timestamp with time zone", "timestamptz").replace("double precision", "float8")
