-- The following objects belong to mdm_platform, the owner of the stand-ins for a platform's tables.
call pg_temp.load_as('mdm_platform');
