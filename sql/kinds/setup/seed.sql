-- Inserts the rows that the built-in kinds start with.
call mdm._seed_kinds();
