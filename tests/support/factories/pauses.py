"""A reindex or import of several chunks, and a pause that begins while it runs."""

from collections.abc import Iterator
from contextlib import contextmanager
from uuid import UUID

from factories.entities import add_entities, make_stale, make_type, stale
from factories.jobs import Connection, call, value
from factories.uploads import upload_many

ROWS = 600


def long_job(conn: Connection, tenant_id: UUID, kind: str) -> tuple[int, UUID]:
    """Enqueue a job that writes ROWS entities. Returns its ID and that of the entity type."""
    type_id = make_type(conn, "thing", searchable=["name"])
    if kind == "reindex":
        add_entities(conn, tenant_id, type_id, [{"name": "a"}] * ROWS)
        make_stale(conn)
        call(conn, "request_reindex", tenant_id=tenant_id)
    else:
        upload_many(conn, tenant_id, type_id, ROWS)
    return value(conn, "select id from mdm.aa_job where job_kind = %s", kind), type_id


def rows_written(conn: Connection) -> int:
    return int(value(conn, "select count(*) from mdm.ddm_entity")) - stale(conn)


@contextmanager
def pause_in_next_chunk(conn: Connection, kind: str) -> Iterator[None]:
    """Let the pause commit together with the next chunk that writes an entity, so that no timing is involved."""
    conn.execute(
        f"""create function public.pause() returns trigger language plpgsql security definer as $$
            begin
              perform mdm.pause_kind(job_kind) from mdm.job_kind_settings('{{{kind}}}') where not paused;
              return null;
            end $$;
            create trigger pause after insert or update on mdm.ddm_entity
            for each row execute function public.pause()""".encode()
    )
    try:
        yield
    finally:
        conn.execute("drop function public.pause cascade")
