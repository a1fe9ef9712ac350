-- The following statements run as the installer's own login.
reset role;
