-- The comment named a function that no longer exists.
call pg_temp.migrate('kinds_0019_dispatch_comment', $migration$

call pg_temp.if_stand_in('mdm.aa_outbox_event', $$
  comment on column mdm.aa_outbox_event.dispatched_at is
    'When its last delivery ended; NULL until then. Maintenance deletes the event after its retention.';
$$);

$migration$);
