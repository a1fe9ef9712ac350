-- What the engine creates, and what it needs of a platform. These files only fill settings for the later phases.
\ir objects.sql
\ir ../platform/needs.sql
