"""Each control has the effect on each built-in kind that the specification map promises.

Two tenants request the same work, through logins that are bound to them. Runners then drain the queue under the
control, and the test counts what has arrived: mails, posts, entities, verdicts, vectors and indexes.
"""

import re
from collections.abc import Callable
from dataclasses import dataclass
from uuid import UUID

import pytest
from psycopg.conninfo import make_conninfo
from psycopg.types.json import Jsonb

import incli
from devkit.demo.hooks import Hooks, hooks
from devkit.demo.postbox import Postbox, postbox
from factories.attachments import attach, running_clamd
from factories.dashboard import bind
from factories.entities import add_entities, make_stale, make_type
from factories.jobs import Connection, call, enqueue, make_tenant, rows, value
from factories.outbox import make_endpoint, make_events
from factories.uploads import upload_many
from runnerkit import jobrunner
from servers.cluster import ROOT

PAGE = ROOT / "docs" / "reference" / "spec-map.md"
ALL = 2  # the units of each work that each tenant requests
BURST = 1
EDITOR = "test_mdm_producer"
WEBHOOKS = "outbox_dispatch"


@dataclass(frozen=True)
class Tenant:
    """A tenant, and the world in which its work has effects."""

    name: str
    id: UUID
    editor: Connection
    installer: Connection
    box: Postbox
    consumer: Hooks

    def types(self, purpose):
        """Return its entity types for one work."""
        query = "select id from mdm.ddm_entity_type where type_key ^@ %s"
        return [row["id"] for row in rows(self.installer, query, f"{self.name}_{purpose}_")]


def send_mail(tenant):
    to = [f"{number}@{tenant.name}.example" for number in range(ALL)]
    call(tenant.editor, "send_email", tenant_id=tenant.id, to=to, subject="Hello", text="Text")


def count_mails(tenant):
    return sum(address.endswith(f"@{tenant.name}.example") for address in tenant.box.addressees)


def write_events(tenant):
    make_events(tenant.editor, tenant.id, ALL)


def count_posts(tenant):
    return len(tenant.consumer.ids(f"/{tenant.name}"))


def upload_rows(tenant):
    for type_id in tenant.types("import"):
        upload_many(tenant.editor, tenant.id, type_id, 1)


def count_imported(tenant):
    query = "select count(*) from mdm.ddm_entity where entity_type_id = any (%s)"
    return value(tenant.installer, query, tenant.types("import"))


def upload_files(tenant):
    for _ in range(ALL):
        attach(tenant.editor, tenant.id, "file", 4)


def count_verdicts(tenant):
    query = "select count(*) from mdm.ddm_attachment where tenant_id = %s and virus_scan_status = 'clean'"
    return value(tenant.installer, query, tenant.id)


def request_reindexes(tenant):
    for type_id in tenant.types("own"):
        call(tenant.editor, "request_reindex", tenant_id=tenant.id, entity_type=str(type_id))


def add_attributes(tenant):
    insert = """insert into mdm.ddm_entity_type_attribute (entity_type_id, attribute_key, searchable, full_text_only)
                select unnest(%s), 'story', true, true"""
    tenant.editor.execute(insert, [tenant.types("shared")])


def count_vectors(tenant, purpose):
    query = "select count(*) from mdm.ddm_entity where entity_type_id = any (%s) and search_vector <> 'stale'"
    return value(tenant.installer, query, tenant.types(purpose))


def make_sortable(tenant):
    update = "update mdm.ddm_entity_type_attribute set sortable = true where entity_type_id = any (%s)"
    tenant.editor.execute(update, [tenant.types("index")])


def make_targets(tenant):
    update = "update mdm.ddm_entity_type set is_external_source_target = true where id = any (%s)"
    tenant.editor.execute(update, [tenant.types("index")])


def count_indexes(tenant, method):
    query = """select count(*) from pg_index, pg_get_indexdef(indexrelid) definition
               where indisvalid and definition ~ %s and definition ~ any (%s)"""
    return value(tenant.installer, query, f"USING {method}", [str(each) for each in tenant.types("index")])


def request_cleanups(tenant):
    for _ in range(ALL):
        enqueue(tenant.installer, "cleanup_jobs", context=Jsonb({"for": tenant.name}))


def count_cleanups(tenant):
    """A runner also cleans up by itself, so only the job shows what the job has done."""
    query = "select count(*) from mdm.aa_job where status = 'done' and context ->> 'for' = %s"
    return value(tenant.installer, query, tenant.name)


@dataclass(frozen=True)
class Work:
    kind: str
    request: Callable[[Tenant], None]
    count: Callable[[Tenant], int]


WORKS = {
    "`email_send`": Work("email_send", send_mail, count_mails),
    "`outbox_dispatch`": Work("outbox_dispatch", write_events, count_posts),
    "`bulk_import`": Work("bulk_import", upload_rows, count_imported),
    "`virus_scan`": Work("virus_scan", upload_files, count_verdicts),
    "`reindex` of one tenant": Work("reindex", request_reindexes, lambda tenant: count_vectors(tenant, "own")),
    "`reindex` of all tenants": Work("reindex", add_attributes, lambda tenant: count_vectors(tenant, "shared")),
    "`index_sync`": Work("index_sync", make_sortable, lambda tenant: count_indexes(tenant, "btree")),
    "`gin_backfill`": Work("gin_backfill", make_targets, lambda tenant: count_indexes(tenant, "gin")),
    "`cleanup_jobs`": Work("cleanup_jobs", request_cleanups, count_cleanups),
}
# What each control leaves of the first and the second tenant's work if it holds. The cap is for both together.
HOLDS = {"`--tenants`": (ALL, 0), "Tenant's rate": (BURST, ALL), "Hold": (0, ALL), "`--cap`": None, "Pause": (0, 0)}


def promised():
    """Return the map's table as {work: {column: cell}}."""
    section = PAGE.read_text(encoding="utf-8").partition("### Controls and the built-in kinds")[2].partition("\n#")[0]
    head, _, *body = (
        [cell.strip() for cell in line.split("|")] for line in re.findall(r"^\|(.*)\|$", section, re.MULTILINE)
    )
    return {cells[0]: dict(zip(head, cells, strict=True)) for cells in body}


def apply(control, dsn, kinds, tenant):
    """Set a control on every kind, as an operator's script does. Return the runner's options."""
    admin = make_conninfo(dsn, user="test_mdm_admin")
    match control:
        case "`--tenants`":
            return ["--tenants", tenant.name]
        case "`--cap`":
            return [f"--cap={kind}=0.001/{BURST}" for kind in kinds]
        case "Tenant's rate":
            metadata = Jsonb({"rate_limit": {kind: {"rps": 0.001, "burst": BURST} for kind in kinds}})
            tenant.installer.execute("update mdm.aa_tenant set metadata = %s where id = %s", [metadata, tenant.id])
        case "Hold":
            for kind in kinds:
                assert incli.run(admin, "limit", kind, "--tenant", tenant.name, "--max-running", "0")[0] == 0
        case "Pause":
            for kind in kinds:
                assert incli.run(admin, "pause", kind)[0] == 0
    return []


def verdict(control, name, counts):
    """Put a work's counts in the table's words, if it has any for them."""
    if control == "`--cap`":
        total = sum(sum(counts[other]) for other in WORKS if WORKS[other].kind == WORKS[name].kind)
        return "Holds" if total == BURST else total
    words = {(ALL, ALL): "No effect", (0, 0): "Not served", HOLDS[control]: "Holds"}
    return words.get(counts[name], counts[name])


@pytest.fixture(scope="module")
def clamd():
    with running_clamd() as path:
        yield path


@pytest.fixture
def servers():
    with postbox() as (box, port), hooks() as consumer:
        yield box, port, consumer


@pytest.fixture
def tenants(fresh_dsn, connect, servers):
    """Two tenants with endpoints, types and stale entities, and an empty queue."""
    box, _, consumer = servers
    conn, editor = connect(dsn=fresh_dsn), connect("mdm_producer", fresh_dsn)
    conn.execute(f"""grant select, insert, update on mdm.aa_outbox_event, mdm.aa_import, mdm.aa_import_row,
                       mdm.ddm_attachment, mdm.ddm_entity_type, mdm.ddm_entity_type_attribute to {EDITOR}""")
    made = [Tenant(name, make_tenant(conn, name), editor, conn, box, consumer) for name in ("first", "second")]
    for tenant in made:
        make_endpoint(conn, tenant.id, consumer.url(f"/{tenant.name}"))
        for purpose in "import", "own", "shared", "index":
            for number in range(ALL):
                type_id = make_type(conn, f"{tenant.name}_{purpose}_{number}", other=["name"])
                if purpose in ("own", "shared"):
                    add_entities(conn, tenant.id, type_id, [{"story": "word"}])
    make_stale(conn)
    assert rows(conn, "select job_kind from mdm.aa_job") == []
    return made


@pytest.mark.parametrize("control", HOLDS)
def test_control_has_the_promised_effect_on_every_kind(control, fresh_dsn, tenants, servers, clamd, tmp_path):
    conn = tenants[0].installer
    kinds = {row["job_kind"] for row in rows(conn, "select job_kind from mdm.v_job_kind")}
    assert {work.kind for work in WORKS.values()} == kinds
    options = apply(control, fresh_dsn, kinds, tenants[0])
    for tenant in tenants:
        conn.execute("delete from mdm.aa_principal_tenant")
        conn.execute("delete from mdm.aa_principal where role_name = %s", [EDITOR])
        bind(conn, EDITOR, tenant.id)
        for work in WORKS.values():
            work.request(tenant)
    (tmp_path / "file").write_bytes(b"good")

    environ = {
        "JOBRUNNER_DDL_DSN": make_conninfo(fresh_dsn, user="test_mdm_indexer"),
        "JOBRUNNER_CLAMD": str(clamd),
        "JOBRUNNER_STORAGE_DIR": str(tmp_path),
        "JOBRUNNER_SMTP_HOST": "127.0.0.1",
        "JOBRUNNER_SMTP_PORT": str(servers[1]),
        "JOBRUNNER_SMTP_FROM": "mdm@example.org",
        "JOBRUNNER_SMTP_TLS": "none",
        "JOBRUNNER_WEBHOOK_ALLOW": "127.0.0.0/8",
    }
    worker = make_conninfo(fresh_dsn, user="test_mdm_worker")
    with (
        jobrunner(worker, "--kinds", WEBHOOKS, "--drain", *options, **environ) as posting,
        jobrunner(worker, "--kinds", ",".join(kinds - {WEBHOOKS}), "--drain", *options, **environ) as others,
    ):
        assert posting.end() == 0
        assert others.end() == 0
        log = posting.log + others.log
    assert rows(conn, "select job_kind, last_error from mdm.aa_job where status = 'dlq'") == []
    counts = {name: tuple(work.count(tenant) for tenant in tenants) for name, work in WORKS.items()}
    observed = {name: verdict(control, name, counts) for name in WORKS}
    assert observed == {name: row[control] for name, row in promised().items()}, log


@pytest.mark.quick
def test_map_gives_a_reason_wherever_a_control_does_not_hold():
    for name, row in promised().items():
        assert row["Reason"] or {row[control] for control in HOLDS} == {"Holds"}, name
