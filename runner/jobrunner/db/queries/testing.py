"""What the tests of an application ask, in their own open transaction (see transaction.ask)."""

from __future__ import annotations

from typing import Final

WAITING: Final = """
    select j.payload::text
    from mdm.aa_job j
    where j.job_kind = cast(cast({} as text) as jsonb) ->> 0
      and j.status = 'pending'
    order by j.id"""
# the batches first, whose last jobs may start now: the claim is given what their look returned
CLAIM: Final = """
    select to_jsonb(j)::text
    from mdm.close_batches() c
    cross join lateral mdm.claim_job('test/1/test', array(
      select k.value from jsonb_array_elements_text(cast(cast({} as text) as jsonb)) k
      where c is distinct from -1)) j"""
NOTHING: Final = "select cast({} as text)"
