"""A step for each obstacle of the installer's report. sql/setup/obstacles/survey.sql describes an obstacle's keys."""

import re
from collections.abc import Mapping
from typing import Any, Final

from jobrunner.schema.plan import columns, values
from jobrunner.schema.plan.draft import Draft, Part, Rename, Step

type Obstacle = Mapping[str, Any]

# Removing one obstacle can remove or uncover those with a later cause. Causes that are not listed come last.
ORDER: Final = ("name", "type", "missing", "null", "unfilled", "choice")
POLICY: Final = "create policy mdm_jobs on {} to {} using (true);"


def turn_of(draft: Draft, obstacle: Obstacle) -> int:
    """Return when to remove an obstacle."""
    subject = obstacle.get("subject") or {}
    cause = subject.get("cause")
    if cause == "missing" and (subject["table"], subject["column"]) in draft.ambiguous:
        cause = "choice"  # so that earlier steps can name the columns that the reader may rename
    return ORDER.index(cause) if cause in ORDER else len(ORDER)


def remove(draft: Draft, obstacle: Obstacle) -> None:
    """Add the step that removes an obstacle, or an open decision."""
    subject = obstacle.get("subject") or {}
    cure = obstacle.get("cure") or []
    table = draft.table(subject.get("table", ""))
    match subject.get("cause"):
        case "principal":
            pass  # values.add_principals adds it
        case "filled by a trigger":  # the check has only found the column's name in a function
            if not draft.has_step(f"fill_{subject['table']}_{subject['column']}"):
                draft.ask(obstacle["problem"])
        case "name" if cure:
            name = subject["name"]
            note = f"{name} becomes platform_{name}, because we need its name. Your code must use the new name."
            draft.rename(cure[0].removeprefix("-- "), Rename(name, f"platform_{name}"), note)
        case "missing" if table:
            columns.add_column(draft, table, draft.contract.needs(table.name)[subject["column"]], cure)
        case "type" if table:
            columns.change_type(draft, table, draft.contract.needs(table.name)[subject["column"]])
        case "null" if table:
            values.allow_null(draft, table, table.columns[subject["column"]])
        case "unfilled" if table:
            values.fill_column(draft, table, table.columns[subject["column"]])
        case "tenant setting" if subject["setting"]:
            note = f"Is a session's tenant in the setting {subject['setting']}? Your application must then set it to"
            draft.confirm(f"{note} the row's tenant for each write that starts a job, as for an attachment.", *cure)
        case "suppression list":
            _ask_for_suppression_list(draft, cure)
        case "policy" if not cure:
            # The report withholds this statement, because it shows a role of the platform every row.
            hidden = re.fullmatch(r"row-level security hides rows of (.+) from (.+)", obstacle["finding"]["problem"])
            draft.ask(obstacle["problem"], POLICY.format(*hidden.groups()) if hidden else obstacle["finding"]["remedy"])
        case _ if cure and not any(statement.startswith("--") for statement in cure):
            for statement in cure:
                apply_cure(draft, statement)
        case _ if obstacle["stops"] == "never":
            draft.propose(note=obstacle["problem"])
        case _:
            examples = filter(None, [*cure, obstacle.get("example")])
            draft.ask(obstacle["problem"], *(statement.removeprefix("-- ") for statement in examples))


def apply_cure(draft: Draft, statement: str) -> None:
    """Add a statement of the report, once. An index is built in the file's transaction, and not in the rehearsal."""
    statement = statement.replace(" index concurrently ", " index ", 1)
    if draft.has_step(statement) or statement in draft.indexes:
        return
    # The application leaves a column NULL that we have added, so an index with one refuses none of its rows.
    key = re.match(r"create unique index on (\S+) (\(.*?\))", statement)
    if key and not any(draft.has_step(f"{key[1]} add column {name} ") for name in re.findall(r"\w+", key[2])):
        draft.confirm(f"{key[1]} will refuse rows with the same {key[2]}. Your code must write none.", statement)
    elif statement.startswith("create index "):
        draft.indexes.append(statement)
    elif statement.startswith(("create unique index ", "analyze ")):
        draft.steps.append(Step(Part.TABLES, [statement]))
    else:
        draft.propose(statement)


def _ask_for_suppression_list(draft: Draft, create_table: list[str]) -> None:
    name = "mdm.aa_email_suppression"
    key = draft.value("select format(current_setting('mdm.suppression_key'), '<column>')")
    secured = any(table.has_row_security for table in draft.catalog.tables.values())
    draft.ask(
        "Which addresses must get no mail? Show us your list in a view, or create an empty list if you have none.",
        "-- Either your list:",
        f"create view {name} with (security_invoker) as select tenant_id, <column> as address from mdm.<table>;",
        "grant select on mdm.<table> to mdm_owner;",
        *([POLICY.format("mdm.<table>", "mdm_owner")] if secured else []),
        f"create index on mdm.<table> ({key});",
        "-- Or a new one:",
        *(statement.removeprefix("-- ") for statement in create_table),
        *([f"alter table {name} enable row level security;", POLICY.format(name, "mdm_owner")] if secured else []),
    )
