"""Search vectors, imports and scans on the platform's own tables."""

from typing import Final

from jobrunner.schema.plan.draft import Draft, Part, listed
from jobrunner.schema.plan.values import past_policies
from jobrunner.schema.queries.bookkeeping import scalar

ENTITIES: Final = "ddm_entity"
VECTOR_FUNCTION: Final = "mdm.entity_vector_for_jobs"
# Its grantees also get whatever a later release's trigger calls.
WRITER_FUNCTIONS: Final = (
    "mdm._entity_search_vector, mdm._search_vector, mdm._default_search_vector, mdm._truncated_search_vector,"
    " mdm.searchable_keys_for_writer"
)
WRITERS: Final = """
    select distinct g.grantee::regrole::text
    from pg_class c join pg_attribute a on a.attrelid = c.oid, aclexplode(c.relacl || a.attacl) g
    where c.oid = %s::regclass and g.privilege_type in ('INSERT', 'UPDATE') and g.grantee <> 0
    order by 1"""


def keep_reindex_out_of_triggers(draft: Draft) -> None:
    """Stop the platform's triggers from taking a new search vector for an edit."""
    for each in scalar(draft.conn, "select current_setting('mdm.update_triggers')::jsonb"):
        note = f"A reindex does not fire your trigger {each['trigger']}."
        own, ours = each["own_condition"], each["condition"]
        if each["is_fired"] and own is None:
            draft.propose(each["statement"], note=note)
        elif each["is_fired"]:  # PostgreSQL prints some conditions without the schema of their operator
            statement = each["statement"].replace(ours, f"({own})\n  and ({ours})")
            draft.confirm(f"{note} Its own condition is written anew, so check that.", statement)


def choose_vectors(draft: Draft) -> None:
    """Only the platform's code shows whether it computes the vectors."""
    table = draft.table(ENTITIES)
    if table is None or "search_vector" not in table.columns:
        return
    writers = dict.fromkeys([draft.owner, *(role for (role,) in draft.rows(WRITERS, table.sql))])
    draft.propose(f"grant execute on function {WRITER_FUNCTIONS} to {listed(writers)};", part=Part.CONNECT)
    draft.ask(
        f"Who computes {ENTITIES}.search_vector? If your code or a trigger does, give a reindex your formula.",
        "-- Either your formula, in which new is the entity:",
        # Its body is in quotes, because a bound one would keep the platform from altering the table.
        f"create function {VECTOR_FUNCTION}(new {table.sql}, searchable_keys text[]) returns tsvector"
        " language sql stable set search_path = mdm, pg_temp as $vector$ select <formula> $vector$;",
        f"grant execute on function {VECTOR_FUNCTION} to mdm_owner;",
        f"alter function {VECTOR_FUNCTION} owner to {draft.owner};",
        f"perform mdm.set_search_vector_function('{VECTOR_FUNCTION}');",
        "-- Or our trigger, which replaces the vectors that you write. Then drop any of yours, and reindex:",
        f"create trigger ddm_entity_search_vector before insert or update on {table.sql}"
        " for each row execute function mdm._set_search_vector('if changed');",
        part=Part.CONNECT,
    )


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
