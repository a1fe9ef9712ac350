-- The following objects belong to mdm_owner.
call pg_temp.load_as('mdm_owner');
