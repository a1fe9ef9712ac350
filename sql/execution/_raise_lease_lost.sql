-- Raises MJ001 and tells in the detail what became of the lease (D2).
create or replace function mdm._raise_lease_lost(p_job_id bigint, p_lease_no bigint)
returns void
language plpgsql
as $$
declare
  v_state text := mdm.lease_state(p_job_id, p_lease_no);
begin
  perform mdm._raise('MJ001', format('lease lost on job %s', coalesce(p_job_id::text, 'NULL')),
    case when v_state in ('gone', 'recovered', 'claimed again', 'stopped') then v_state else 'already ended by this lease' end,
    'Roll back and do not repeat the call: this worker no longer holds the job.');
end
$$;

comment on function mdm._raise_lease_lost(bigint, bigint) is
  'Raises MJ001; detail: gone, recovered, claimed again, stopped or already ended by this lease. Private.';
