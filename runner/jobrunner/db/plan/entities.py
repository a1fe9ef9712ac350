"""Search vectors, imports and scans on the platform's own tables."""

import re
from typing import Final

from jobrunner.db.plan.draft import Draft, Part
from jobrunner.db.plan.values import past_policies

ENTITIES: Final = "ddm_entity"
VECTOR_FUNCTION: Final = "mdm.entity_vector_for_jobs"
# A row trigger that every update fires. The definition of any other has OF, WHEN or STATEMENT.
ON_EVERY_UPDATE: Final = re.compile(
    r"CREATE TRIGGER .+? (?P<time>BEFORE|AFTER) (?:(?P<others>[A-Z ]+) OR )?UPDATE ON \S+"
    r" FOR EACH ROW (?P<call>EXECUTE .+)"
)
IS_EDIT: Final = "to_jsonb(old) - 'search_vector' is distinct from to_jsonb(new) - 'search_vector'"
# Its grantees also get whatever a later release's trigger calls.
WRITER_FUNCTIONS: Final = (
    "mdm._entity_search_vector, mdm._search_vector, mdm._default_search_vector, mdm._truncated_search_vector,"
    " mdm.searchable_keys_for_writer"
)


def keep_reindex_out_of_triggers(draft: Draft) -> None:
    """Stop the platform's triggers from taking a new search vector for an edit."""
    table = draft.table(ENTITIES)
    if table is None:
        return
    for trigger in [each for each in draft.catalog.triggers if each.table == ENTITIES]:
        parts = ON_EVERY_UPDATE.fullmatch(trigger.definition)
        if parts is None or trigger.routine not in draft.catalog.routines:
            continue
        name, time = draft.quoted(trigger.name), parts["time"].lower()
        on_rows = f"on {table.sql} for each row"
        call = parts["call"].replace("EXECUTE FUNCTION", "execute function", 1)
        statements = []
        if parts["others"]:  # their condition could not use OLD and NEW
            statements.append(f"create or replace trigger {name} {time} {parts['others'].lower()} {on_rows}\n{call};")
            name = draft.quoted(f"{trigger.name}_update")
        condition = IS_EDIT
        if time == "before" and any(column.is_generated and column.default for column in table.columns.values()):
            condition = "old.search_vector is not distinct from new.search_vector"  # NEW as a whole is not allowed
        statements.append(f"create or replace trigger {name} {time} update {on_rows}\nwhen ({condition})\n{call};")
        note = f"Your trigger {trigger.name} on {ENTITIES} skips updates that change nothing but the search vector."
        draft.propose(*statements, note=note)


def choose_vectors(draft: Draft) -> None:
    """Add our trigger, or ask for the formula of a platform that computes its own vectors."""
    table = draft.table(ENTITIES)
    if table is None or "search_vector" not in table.columns:
        return
    triggers = [each for each in draft.catalog.triggers if each.table == ENTITIES]
    routines = [draft.catalog.routines.get(each.routine) for each in triggers]
    texts = [routine.source for routine in routines if routine]
    texts += [each.definition.partition("EXECUTE")[2] for each in triggers]
    has_own = any("search_vector" in text.lower() for text in texts)
    our_trigger = (
        f"create trigger ddm_entity_search_vector before insert or update on {table.sql}"
        " for each row execute function mdm._set_search_vector('if changed');",
        f"grant execute on function {WRITER_FUNCTIONS} to {draft.owner};",
    )
    if has_own or draft.value(f"select true from {table.sql} where search_vector is not null limit 1"):
        draft.ask(
            "You compute search vectors yourself. Give a reindex your formula, or leave them to our trigger.",
            "-- Either your formula, in which new is the entity:",
            # Its body is in quotes, because a bound one would keep the platform from altering the table.
            f"create function {VECTOR_FUNCTION}(new {table.sql}, searchable_keys text[]) returns tsvector"
            " language sql stable set search_path = mdm, pg_temp as $vector$ select <formula> $vector$;",
            f"grant execute on function {VECTOR_FUNCTION} to mdm_owner;",
            f"alter function {VECTOR_FUNCTION} owner to {draft.owner};",
            f"perform mdm.set_search_vector_function('{VECTOR_FUNCTION}');",
            "-- Or our trigger. Then drop any of yours, and reindex:",
            *our_trigger,
            part=Part.CONNECT,
        )
    else:
        note = f"Our trigger computes {ENTITIES}.search_vector from the searchable attributes. Your code must not."
        draft.propose(*our_trigger, note=note, part=Part.CONNECT)


def explain_imports(draft: Draft) -> None:
    """Say when an import on the platform's own table starts. Only a new label cannot be in use already."""
    note = "An import starts when its status in aa_import is pending. Stage its rows by then."
    if draft.has_step("mdm.import_status add value if not exists 'pending'"):
        draft.propose(note=note)
    elif draft.table("aa_import"):
        draft.ask(f"{note} This file starts those that are pending already, so give abandoned ones another status.")


def ask_when_to_scan(draft: Draft) -> None:
    """Only the platform's code shows whether an attachment's content exists when its row is inserted."""
    if table := draft.table("ddm_attachment"):
        pending = "virus_scan_status = 'pending'"
        abandon = f"update {table.sql} set virus_scan_status = 'uploading' where {pending} and <not_committed>;"
        draft.ask(
            "Does an attachment's row exist before its upload is committed? If so, use these statements, and let your"
            " commit set virus_scan_status to pending. This file starts a scan of each pending attachment, and a new"
            " storage_key or size_bytes makes one pending again.",
            f"alter table {table.sql} alter virus_scan_status set default 'uploading';",
            "-- And for the uploads that are open or abandoned today:",
            *past_policies(table, abandon),
        )
