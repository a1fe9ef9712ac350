"""The cases of the scenario `incidents` in which one tenant or job is in trouble, on one default runner."""

from collections.abc import Callable, Mapping
from functools import partial
from itertools import pairwise
from time import sleep, time
from typing import Final

from incidentkit import TENANTS, Figures, Site
from tables import number_of, wait_until

from devkit.demo.postbox import postbox

BIG: Final = TENANTS[0]
SMALL: Final = TENANTS[-1]
OTHERS_WAIT: Final = ("the other tenant's longest wait", "s")
SEND_MAILS: Final = """
    select mdm.send_email(%s, array['reader' || n || '@example.org'], 'News', 'Hello') from generate_series(1, %s) n
"""
# Stands in for large tables, on which an import takes minutes.
SLOW_ENTITIES: Final = """
    create function slow_down() returns trigger language plpgsql as 'begin perform pg_sleep(0.005); return new; end';
    create trigger slow_down before insert on mdm.ddm_entity for each row execute function slow_down()
"""
UPLOAD: Final = """
    with entity_type as (insert into mdm.ddm_entity_type (type_key) values (%s) returning id),
    upload as (
      insert into mdm.aa_import (tenant_id, entity_type_id, status) select %s, id, 'uploading' from entity_type
      returning id)
    insert into mdm.aa_import_row (import_id, row_no, entity_key, attributes)
    select id, n, n::text, '{}' from upload, generate_series(1, 10000) n
"""
STALE_ENTITIES: Final = """
    with entity_type as (insert into mdm.ddm_entity_type (type_key) values ('thing') returning id)
    insert into mdm.ddm_entity (tenant_id, entity_type_id, entity_key, attributes)
    select t, id, n::text, '{}' from entity_type, unnest(%s) t, generate_series(1, %s) n
"""
# A reindex writes only the rows whose search vector is stale.
SLOW_REINDEX: Final = """
    update mdm.ddm_entity set search_vector = 'stale';
    create function slow_down() returns trigger language plpgsql as 'begin perform pg_sleep(0.005); return new; end';
    create trigger slow_down before update on mdm.ddm_entity for each row execute function slow_down()
"""
# The runner enforces the rates of onboarding, and the database those of the kinds.
RATES: Final = """
    select mdm.set_default_rate_limits(id) from mdm.aa_tenant;
    select mdm.set_job_kind('bulk_import', '{"max_rate_per_tenant": "1/s"}');
    select mdm.set_job_kind('reindex', '{"max_rate": "1/s"}')
"""
SET_DAILY: Final = """
    select count(mdm.set_schedule('digest-' || n, '0 9 * * *', 'digest', p_tenant_id => %s, p_missed => 'skip'))
    from generate_series(1, %s) n
"""
# Moves "daily at 9" to the start of the next minute, and returns that time.
RESCHEDULE: Final = """
    update mdm.aa_job_schedule
    set cron = to_char(t at time zone 'UTC', 'FMMI FMHH24 * * *'), next_at = t, due_at = t
    from date_trunc('minute', now() + interval '65 seconds') t
    where job_kind = 'digest'
    returning date_part('epoch', t)
"""


def _seconds(site: Site) -> float:
    return 3 if site.bench.quick else 30


def _newsletter(site: Site) -> Figures:
    site.conn.execute(SEND_MAILS, (BIG, 500 if site.bench.quick else 20_000))
    return _wait_for_mail(site)


def _imports(site: Site) -> Figures:
    site.conn.execute(SLOW_ENTITIES)
    for number, tenant in enumerate(TENANTS[:6]):
        site.conn.execute(UPLOAD, (f"type_{number}", tenant))
    site.conn.execute("update mdm.aa_import set status = 'pending'")
    return _wait_for_mail(site)


def _reindexes(site: Site) -> Figures:
    site.conn.execute(STALE_ENTITIES, (TENANTS[:6], 1000 if site.bench.quick else 6000))
    site.conn.execute(SLOW_REINDEX)
    site.conn.execute("select mdm.request_reindex(t) from unnest(%s) t", (TENANTS[:6],))
    return _wait_for_mail(site)


def _with_rates(case: Callable[[Site], Figures], site: Site) -> Figures:
    site.conn.execute(RATES)
    return case(site)


def _wait_for_mail(site: Site) -> Figures:
    box, port = site.stack.enter_context(postbox())
    box.on_data = lambda address: sleep(0.02)
    site.start_runner(
        "email_send,bulk_import,reindex",
        JOBRUNNER_SMTP_HOST="127.0.0.1",
        JOBRUNNER_SMTP_PORT=str(port),
        JOBRUNNER_SMTP_TLS="none",
        JOBRUNNER_SMTP_FROM="mdm@example.org",
    )

    def send() -> list[int]:
        return [job_id for (job_id,) in site.conn.execute(SEND_MAILS, (SMALL, 1))]

    return {OTHERS_WAIT: site.longest_wait(send, _seconds(site))}


def _fan_out(site: Site) -> Figures:
    """The small tenant's workflows have one child each."""
    site.start_runner("parent,child")
    children = 200 if site.bench.quick else 5000
    site.enqueue([{"job_kind": "parent", "tenant_id": str(BIG), "payload": {"children": children}}])
    enqueued = "select count(*) from mdm.aa_job where job_kind = 'child'"
    wait_until(lambda: number_of(site.conn, enqueued) > 0, 120, "the fan-out", poll_seconds=0.2)
    workflow = {"job_kind": "parent", "tenant_id": str(SMALL), "payload": {"children": 1}}
    return {OTHERS_WAIT: site.longest_wait(lambda: site.enqueue([workflow]), _seconds(site))}


def _schedules(site: Site) -> Figures:
    """The small tenant has a schedule for every second. Its wait is the longest gap between its runs, less a second."""
    conn = site.conn
    count = 200 if site.bench.quick else 20_000
    conn.execute(SET_DAILY, (BIG, count))
    conn.execute("select mdm.set_schedule('frequent', '1s', 'urgent', p_tenant_id => %s)", (SMALL,))
    site.start_runner("digest,urgent")
    began = number_of(conn, f"with moved (at) as ({RESCHEDULE}) select min(at) from moved")
    sleep(max(0, began - time()) + 1)
    due = "select count(*) from mdm.aa_job_schedule where job_kind = 'digest' and next_at <= now()"
    wait_until(lambda: number_of(conn, due) == 0, 600, "the last schedule's run", poll_seconds=1)
    ended = time()
    runs = conn.execute("select date_part('epoch', completed_at) from mdm.aa_job where job_kind = 'urgent'")
    times = sorted([began, ended, *(at for (at,) in runs if at and at > began)])
    enqueued = number_of(conn, "select count(*) from mdm.aa_job where job_kind = 'digest'")
    return {
        OTHERS_WAIT: max(0, max(later - earlier for earlier, later in pairwise(times)) - 1),
        (f"firing {count:,}", "s"): ended - began,
        ("dropped runs", "runs"): count - enqueued,
    }


def _refused(site: Site) -> Figures:
    """The provider allows ten calls a second, but always refuses one job, which has the best priority."""
    seconds = 2 * _seconds(site)
    site.start_runner("call_provider")
    good: dict[str, object] = {"job_kind": "call_provider"}
    site.enqueue([good | {"priority": 10, "payload": {"is_refused": True}}, *[good] * 1000])
    sleep(seconds)
    done = number_of(site.conn, "select count(*) from mdm.aa_job where job_kind = 'call_provider' and status = 'done'")
    return {("the other jobs' share of the rate", "%"): 100 * done / (10 * seconds)}


NEIGHBOURS: Final[Mapping[str, Callable[[Site], Figures]]] = {
    "newsletter": _newsletter,
    "imports": _imports,
    "reindexes": _reindexes,
    "newsletter-rates": partial(_with_rates, _newsletter),
    "imports-rates": partial(_with_rates, _imports),
    "reindexes-rates": partial(_with_rates, _reindexes),
    "big-workflow": _fan_out,
    "schedules": _schedules,
    "refused": _refused,
}
