"""The runner's database connections: opening, retrying and interrupting them. Its statements are in `queries`.

There are six ways to send a statement, because speed, poolers and other drivers each need their own:

- `libpq.run_prepared` is the default, through `Session.run`: one prepared statement, which is its own transaction.
- `libpq.run_pipeline` replaces it behind a transaction pooler, which keeps neither prepared statements nor settings.
  It sends BEGIN, the settings, the statement and COMMIT in one round trip.
- `libpq.run_script` begins and ends a job's own transaction: several statements in one message, with integer
  parameters only.
- `libpq.run_statements` sends recorded statements, and any other completion. It says which statement has failed.
- `call.send` uses an ordinary cursor. It serves parameters of any type in an open transaction, and procedures.
- `jobrunner.client.transaction.query` runs in an application's transaction, whose driver need not be psycopg.
"""
