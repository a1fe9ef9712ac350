"""The statements of `jobrunner.testing`, which run in a test's open transaction."""

from __future__ import annotations

from typing import Final

WAITING: Final = """
    select j.payload::text
    from mdm.aa_job j
    where j.job_kind = cast(cast({} as text) as jsonb) ->> 0
      and j.status = 'pending'
    order by j.id"""
CLAIMED: Final = """
    select (to_jsonb(j) || jsonb_build_object('steps', (
      select jsonb_object_agg(s.name, s.value::text) from mdm.aa_job_step s where s.job_id = j.id)))::text"""
# The claim refers to the result of close_batches, so that it runs second and sees the callbacks that became due.
# A test does not wait for rates, so the buckets are refilled.
CLAIM: Final = f"""{CLAIMED}
    from mdm.close_batches() c
    cross join lateral mdm.claim_job('test/1/test', array(
      select k.value from jsonb_array_elements_text(cast(cast({{}} as text) as jsonb)) k
      where c is distinct from -1 and mdm._refill_buckets(k.value) >= 0)) j"""
CLAIM_MORE: Final = f"""{CLAIMED}
    from jsonb_to_record(cast(cast({{}} as text) as jsonb)) as w (job_kind text, tenant_id uuid, size int)
    cross join lateral mdm.claim_job('test/1/test', array[w.job_kind],
      case when w.tenant_id is not null then array[w.tenant_id] end, w.size) j"""
# Batch callbacks and jobs that wait for a lock key or limit have later times than this.
SKIP_DELAYS: Final = """
    select j.job_kind, mdm.run_job_now(j.id)
    from mdm.aa_job j
    where j.job_kind in (select jsonb_array_elements_text(cast(cast({} as text) as jsonb)))
      and j.status = 'pending'
      and j.available_at > statement_timestamp()
      and j.available_at < '9999-12-30 00:00+00'
    order by j.available_at, j.id"""
ENDED_JOB: Final = """
    from jsonb_to_record(cast(cast({} as text) as jsonb)) as j (
      id bigint, lease_no bigint, steps jsonb, message text, retryable boolean, seconds float)"""
SAVE_STEPS: Final = f"""
    select count(mdm.save_step(j.id, j.lease_no, s.step ->> 0, cast(s.step ->> 1 as jsonb))) {ENDED_JOB}
    cross join lateral jsonb_array_elements(j.steps) s (step)"""
FINISH: Final = f"select mdm.finish_job(j.id, j.lease_no)::text {ENDED_JOB}"
FAIL: Final = f"""
    select mdm.fail_job(j.id, j.lease_no, j.message, j.retryable, make_interval(secs => j.seconds))::text {ENDED_JOB}"""
RELEASE: Final = f"""
    select mdm.release_job(j.id, j.lease_no, make_interval(secs => j.seconds), j.message)::text {ENDED_JOB}"""
CLEAR: Final = "select mdm._delete_jobs(array(select j.id from mdm.aa_job j), cast({} as text), null)::text"
NOTHING: Final = "select cast({} as text)"

# These run the statements of ctx.write. Each is written in hex, so that no driver takes a part of it for a placeholder.
RUN_STEP: Final = "execute convert_from(decode('{}', 'hex'), 'utf8');"
RUN_WRITES: Final = "do $$ begin {} end $$"
TRY_WRITES: Final = """do $$
    begin
      perform set_config('mdm.write_error', '', false);
      {}
    exception when others then
      perform set_config('mdm.write_error', sqlstate || sqlerrm, false);
    end $$"""
READ_SETTING: Final = "select current_setting(cast({} as text))"
