-- The following statements run as the installer's own login.
call pg_temp.load_as(null);
