"""The test helpers with a Flask application factory, and the hook of the Flask guide."""

from contextlib import nullcontext
from contextvars import ContextVar

import pytest
from flask import Flask, current_app, has_app_context
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy import NullPool
from sqlalchemy.exc import IntegrityError

from factories.jobs import make_kind, value
from jobrunner import Jobs, UncommittedJobWarning
from jobrunner.testing import call, eager, run_due
from orms import url_of

customer = ContextVar("customer", default="nobody")


class Shop:
    """Its handler notes the application, session and customer that it gets."""

    def __init__(self, dsn, is_async):
        self.db = SQLAlchemy(engine_options={"poolclass": NullPool})
        self.jobs = Jobs(connection=lambda: self.db.session)
        self.app = self.create_app("test", dsn)
        self.seen = []
        real_app = self.create_app("real", dsn)

        @self.jobs.around
        def app_context(job, ctx):
            with nullcontext() if has_app_context() else real_app.app_context():
                yield

        def look():
            self.seen.append((current_app.name, self.db.session(), customer.get()))

        async def look_async():
            look()

        self.look = self.jobs.handler("look")(look_async if is_async else look)

    def create_app(self, name, dsn):
        app = Flask(name)
        app.config["SQLALCHEMY_DATABASE_URI"] = url_of(dsn, "psycopg")
        self.db.init_app(app)
        return app


@pytest.fixture(params=[False, True], ids=["plain", "async"])
def shop(request, conn, dsn):
    make_kind(conn, "look")
    token = customer.set("caller")
    yield Shop(dsn, request.param)
    customer.reset(token)


def test_eager_job_gets_the_session_of_the_request_and_no_other_variable(shop):
    with eager(), shop.app.test_request_context():
        shop.look.enqueue()
        shop.db.session.commit()
        assert shop.seen == [("test", shop.db.session(), "nobody")]


def test_due_jobs_run_on_the_application_of_the_test(shop):
    with shop.app.app_context():
        shop.jobs.enqueue_many([shop.look.new()] * 2)
        run_due(shop.db.session, shop.jobs)
        assert shop.seen == [("test", shop.db.session(), "nobody")] * 2


def test_called_handler_runs_on_the_application_of_the_test(dsn):
    shop = Shop(dsn, is_async=False)
    with shop.app.app_context():
        call(shop.look, {})
        assert shop.seen == [("test", shop.db.session(), "nobody")]


@pytest.fixture
def bank(conn, dsn):
    """A request that has added an account, and has not committed it."""
    make_kind(conn, "grant")
    make_kind(conn, "look")
    bank = Shop(dsn, is_async=False)
    db = bank.db

    class Account(db.Model):
        id = db.Column(db.Integer, primary_key=True)
        points = db.Column(db.Integer, nullable=False)

    with bank.app.test_request_context():
        db.create_all()
        bank.account = Account(id=1, points=0)
        db.session.add(bank.account)
        yield bank
        db.session.close()
        db.drop_all()


def points_after(bank, conn, handler, transaction=None):
    with eager():
        bank.jobs.handler("grant")(handler).enqueue(transaction or bank.db.session)
    assert not bank.db.session().in_nested_transaction()
    bank.db.session.commit()
    assert value(conn, "select array_agg(status::text) from mdm.aa_job") == ["done"]
    return value(conn, "select points from account")


@pytest.mark.parametrize("holder", ["session", "other connection"])
@pytest.mark.parametrize("before_failing", ["connection", "flush", "rollback", "begin_nested"])
def test_failed_attempt_loses_its_writes(bank, conn, before_failing, holder):
    def grant(job, ctx):
        bank.account.points += 10
        if job.attempts == 1:
            getattr(bank.db.session, before_failing)()
            raise ConnectionError
        ctx.finish(bank.db.session)
        bank.db.session.commit()

    if holder != "session":
        bank.db.session.commit()
    assert points_after(bank, conn, grant, None if holder == "session" else conn) == 10


def test_rollback_after_a_refused_commit_keeps_the_job_and_the_writes_of_the_request(bank, conn):
    def grant():
        bank.account.points = None
        with pytest.raises(IntegrityError):
            bank.db.session.commit()
        bank.db.session.rollback()

    assert points_after(bank, conn, grant) == 0


def test_forgotten_commit_loses_only_the_writes_of_the_session(bank, conn):
    def grant(ctx):
        bank.account.points += 1
        bank.db.session.commit()
        bank.account.points += 10
        bank.look.enqueue()
        ctx.write("update account set points = points + 100")

    with pytest.warns(UncommittedJobWarning):
        assert points_after(bank, conn, grant) == 101


def test_chunks_outlast_a_failed_attempt(bank, conn):
    def grant(job, ctx):
        with ctx.chunk() as chunk:
            chunk.connection.execute("update account set points = points + 1")
        ctx.connection().execute("update account set points = points + 10")
        if job.attempts == 1:
            raise ConnectionError

    assert points_after(bank, conn, grant) == 12


def test_error_from_run_due_discards_the_writes_of_the_handler(bank):
    @bank.jobs.handler("grant")
    def grant():
        bank.account.points += 10
        raise ConnectionError

    grant.enqueue()
    with pytest.raises(ConnectionError):
        run_due(bank.db.session, bank.jobs)
    bank.db.session.commit()
    assert bank.account.points == 0
