-- All that a worker must do now and then. The leases commit first, so nothing after them can undo them or keep their
-- rows locked. A procedure that commits can have neither SECURITY DEFINER nor a SET clause, so heartbeat_step does the
-- work.
create or replace procedure mdm.heartbeat(
  p_worker_id text,
  p_kinds text[],
  p_job_ids bigint[] default '{}',
  p_lease_nos bigint[] default '{}',
  p_options jsonb default null,
  inout answer jsonb default null)
language plpgsql
as $$
declare
  v_stop pg_catalog.jsonb;
  v_due pg_catalog.jsonb;
  v_has_cleaned pg_catalog.jsonb;
begin
  -- Only the failure of a COMMIT shows a transaction block. Where it can be caught it always fails, and the two causes
  -- differ only in their text. With translated messages, the caller gets PostgreSQL's own error from the next COMMIT.
  begin
    perform 'PRAGMA:disable:check';  -- plpgsql_check knows that too
    commit;
  exception
    when invalid_transaction_termination then
      if sqlerrm operator(pg_catalog.=) 'invalid transaction termination' then
        raise invalid_transaction_termination using
          message = 'mdm.heartbeat commits, so it cannot run inside a transaction',
          hint = 'Turn autocommit on for this connection, and send the CALL as a statement by itself.';
      end if;
  end;
  commit;
  set transaction isolation level read committed;
  v_stop := mdm.heartbeat_step('start', p_worker_id, p_kinds, p_job_ids, p_lease_nos, p_options);
  commit and chain;
  v_due := mdm.heartbeat_step('timers', p_worker_id, p_kinds, p_job_ids, p_lease_nos, p_options);
  commit and chain;
  v_has_cleaned := mdm.heartbeat_step('cleanup', p_worker_id, p_kinds, p_job_ids, p_lease_nos, p_options);
  if v_has_cleaned::boolean then  -- that may have taken long
    commit and chain;
    v_stop := mdm.heartbeat_step('leases', p_worker_id, p_kinds, p_job_ids, p_lease_nos, p_options);
    commit and chain;  -- a handler is told to stop only after its lease has ended
  end if;
  answer := pg_catalog.jsonb_build_object('stop', v_stop, 'due', v_due);
end
$$;

comment on procedure mdm.heartbeat(text, text[], bigint[], bigint[], jsonb, jsonb) is
  'The one periodic call of a worker. Make it before the first claim and then every second, outside a transaction. It '
  'registers the worker, extends its leases, fails the attempts that have run longer than handler_timeout since their '
  'claim, fires schedules, resolves waits, and runs the maintenance that is due. It returns one column, answer, such '
  'as {"stop": {"7712": "stopped"}, "due": 2}: the lease numbers whose handlers must stop, with the reason, and how '
  'many jobs have become due. Those leases have ended, so their handlers can save nothing more. The reason is '
  '"HandlerTimeout: ..." or a result of lease_state. '
  'p_kinds is empty to sign the worker off. p_job_ids must have every job whose handler '
  'is still running, even after it was told to stop, so that it keeps its lock key and limits. p_options may have '
  '"tenant_ids" as in claim_job, "free" for the number of idle slots, and "notify" to ask for '
  'notifications on channel mdm_jobs. Errors: MJ005 invalid argument; 2D000 called inside a transaction.';
