"""Streams of jobs with each kind of limit, and a quick way to leave the row versions that running them would."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any, Final, LiteralString
from uuid import UUID

import psycopg
from psycopg import sql
from psycopg.types.json import Jsonb

TENANTS: Final = [UUID(int=number) for number in range(1, 101)]
LIFE: Final[LiteralString] = """
    do $$
    declare
      v_ids bigint[];
    begin
      with job as (
        insert into mdm.aa_job (job_kind, priority, max_attempts, tenant_id, lock_key, turn_of)
        select k.job_kind, k.priority, 1, {tenant}, {key}, mdm._turn_of(mdm._is_fair(k), {tenant})
        from mdm.aa_job_kind k, generate_series(1, {jobs}) n
        where k.job_kind = {kind}
        returning id)
      select array_agg(id) into v_ids from job;
      if {waits} then
        update mdm.aa_job set due_at = available_at, available_at = mdm._parked(),
          limited_by = coalesce(mdm._key_limit(tenant_id, lock_key), mdm._tenant_limit(tenant_id, job_kind))
        where id = any (v_ids);
        update mdm.aa_job set available_at = due_at where id = any (v_ids);
      end if;
      update mdm.aa_job set status = 'running', claimed_by = 'w', claimed_at = clock_timestamp(), lease_no = 1
      where id = any (v_ids);
      update mdm.aa_job set status = 'done', completed_at = clock_timestamp() - {ago} where id = any (v_ids);
    end $$
"""


@dataclass(frozen=True, slots=True)
class Traffic:
    """The jobs of one kind. Job n goes to the nth tenant or lock key, in rotation."""

    kind: str
    settings: Mapping[str, object] = field(default_factory=dict)
    tenants: int = 0
    lock_keys: int = 0
    shared: Mapping[str, object] = field(default_factory=dict)  # the settings of its shared limit, KIND_limit

    def tenant(self, n: str) -> str:
        """Return SQL for the tenant of job `n`, which is SQL too."""
        return f"lpad(to_hex(1 + {n} % {self.tenants}), 32, '0')::uuid" if self.tenants else "null::uuid"

    def lock_key(self, n: str) -> str:
        return f"('{self.kind} ' || {n} % {self.lock_keys})" if self.lock_keys else "null::text"

    def enqueue(self, n: str, payload: str = "'{}'") -> str:
        """Return the SQL call that enqueues job `n`."""
        return f"mdm.enqueue_job('{self.kind}', {payload}, {self.tenant(n)}, p_lock_key => {self.lock_key(n)})"

    def register(self, conn: psycopg.Connection[Any]) -> None:
        conn.execute("select mdm.set_job_kind(%s, %s)", (self.kind, Jsonb(self.settings)))
        if self.shared:
            name = f"{self.kind}_limit"
            conn.execute("select mdm.set_shared_limit(%s, %s)", (name, Jsonb(self.shared)))
            conn.execute("select mdm.set_job_kind(%s, %s)", (self.kind, Jsonb({"shared_limit": name})))
        conn.execute("insert into mdm.aa_tenant (id) select unnest(%s::uuid[]) on conflict do nothing", (TENANTS,))

    def age(self, conn: psycopg.Connection[Any], jobs: int, ago: timedelta = timedelta(0)) -> None:
        """Take jobs from pending to done, `ago`. Those with a lock key or tenant limit are parked once on the way."""
        waits = bool(self.lock_keys) or "max_running_per_tenant" in {*self.settings, *self.shared}
        tenant, key = (sql.SQL(text) for text in (self.tenant("n"), self.lock_key("n")))
        conn.execute(sql.SQL(LIFE).format(kind=self.kind, jobs=jobs, waits=waits, tenant=tenant, key=key, ago=ago))


# No limit is below what one runner with 16 workers can do.
TRAFFIC: Final = {
    traffic.kind: traffic
    for traffic in (
        Traffic("plain"),
        Traffic("fair", {"fair": True}, tenants=100),
        Traffic("max_running", {"max_running": 16}),
        Traffic("tenant_limit", {"max_running_per_tenant": 2}, tenants=32),
        Traffic("rates", {"max_rate": "10000/s", "max_rate_per_tenant": "1000/s"}, tenants=32),
        Traffic("shared", tenants=32, shared={"max_running": 16, "max_running_per_tenant": 2, "max_rate": "10000/s"}),
        Traffic("lock_keys", tenants=1, lock_keys=32),
        Traffic("strict_order", {"strict_order": True}, tenants=1, lock_keys=32),
    )
}
