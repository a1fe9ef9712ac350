"""`alembic upgrade` installs or upgrades the queue, registers the jobs and their limits, and runs the revisions."""

from typing import Any

from alembic import context
from sqlalchemy import NullPool, create_engine

from catalog.db import Base, engine
from catalog.jobs import jobs


def migrate(**target: Any) -> None:
    context.configure(target_metadata=Base.metadata, **target)
    is_upgrade = context.get_context().opts["fn"].__name__ == "upgrade"
    if is_upgrade and not context.is_offline_mode():  # --sql must not touch the database
        jobs.install(engine.url)
    with context.begin_transaction():
        context.run_migrations()


if context.is_offline_mode():
    migrate(url=engine.url, literal_binds=True)
else:
    with create_engine(engine.url, poolclass=NullPool).connect() as connection:
        migrate(connection=connection)
