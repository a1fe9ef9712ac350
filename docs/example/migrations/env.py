"""`alembic upgrade` installs or upgrades the queue, registers the jobs and their limits, and runs the revisions."""

from typing import Any

from alembic import command, context
from sqlalchemy import NullPool, create_engine

from catalog.db import Base, engine
from catalog.jobs import jobs


def migrate(**target: Any) -> None:
    context.configure(target_metadata=Base.metadata, **target)
    with context.begin_transaction():
        context.run_migrations()


if context.is_offline_mode():  # --sql must not touch the database
    migrate(url=engine.url, literal_binds=True)
else:
    options = context.config.cmd_opts  # None when Alembic is called from Python
    if options is None or options.cmd[0] is command.upgrade:
        jobs.install(engine.url)
    with create_engine(engine.url, poolclass=NullPool).connect() as connection:
        migrate(connection=connection)
