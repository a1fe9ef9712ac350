-- Temporary routines that the installer's files call. They disappear with the session.
\ir session/roles.sql
\ir session/need.sql
\ir session/locks.sql
\ir session/migrate.sql
\ir session/supersede.sql
