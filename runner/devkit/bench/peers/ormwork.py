"""The job of the scenario orm, for every system: read a row and insert another through an ORM, in one transaction."""

import os
from collections.abc import Callable
from typing import Any, Final

DSN: Final = os.environ.get("BENCH_APPLICATION_DSN", "")  # only a worker has it
CUSTOMERS: Final = 1_000

# Takes the job's number, and what to call with the connection or session before the commit.
Transaction = Callable[[int, Callable[[Any], object] | None], None]


def with_django() -> Transaction:
    """Set Django up so that each thread keeps its connection."""
    import django
    from django.conf import settings
    from django.db import connection, models, transaction
    from psycopg.conninfo import conninfo_to_dict

    where = {"NAME" if key == "dbname" else key.upper(): value for key, value in conninfo_to_dict(DSN).items()}
    database = {"ENGINE": "django.db.backends.postgresql", "CONN_MAX_AGE": None, **where}
    settings.configure(DATABASES={"default": database})
    django.setup()

    class Customer(models.Model):  # type: ignore[misc]
        name = models.TextField()

        class Meta:
            app_label = "bench"

    class Effect(models.Model):  # type: ignore[misc]
        job_id = models.BigIntegerField(primary_key=True)

        class Meta:
            app_label = "bench"

    def run(n: int, finish: Callable[[Any], object] | None) -> None:
        with transaction.atomic():
            Customer.objects.get(id=n % CUSTOMERS)
            Effect.objects.create(job_id=n)
            if finish:
                finish(connection)

    return run


def sqlalchemy_engine(connections: int) -> Any:
    from sqlalchemy import create_engine

    return create_engine(DSN.replace("postgresql:", "postgresql+psycopg:", 1), pool_size=connections)


def sqlalchemy_statements() -> Callable[[Any, int], None]:
    """Return the job without its transaction, which DBOS begins itself."""
    from sqlalchemy import BigInteger, Text
    from sqlalchemy.orm import DeclarativeBase, mapped_column

    class Base(DeclarativeBase):
        pass

    class Customer(Base):
        __tablename__ = "bench_customer"
        id = mapped_column(BigInteger, primary_key=True)
        name = mapped_column(Text)

    class Effect(Base):
        __tablename__ = "bench_effect"
        job_id = mapped_column(BigInteger, primary_key=True)

    def run(session: Any, n: int) -> None:
        session.get_one(Customer, n % CUSTOMERS)
        session.add(Effect(job_id=n))

    return run


def with_sqlalchemy(connections: int) -> Transaction:
    from sqlalchemy.orm import sessionmaker

    sessions = sessionmaker(sqlalchemy_engine(connections))
    statements = sqlalchemy_statements()

    def run(n: int, finish: Callable[[Any], object] | None) -> None:
        with sessions.begin() as session:
            statements(session, n)
            if finish:
                finish(session)

    return run
