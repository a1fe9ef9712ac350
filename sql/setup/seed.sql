-- Inserts the rows that the engine starts with.
call mdm._seed_engine();
