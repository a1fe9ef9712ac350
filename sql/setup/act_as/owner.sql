-- The following objects belong to mdm_owner.
call pg_temp.act_as('mdm_owner');
