"""The test helpers with a Flask application factory, and the hook of the Flask guide."""

from contextlib import nullcontext
from contextvars import ContextVar

import pytest
from flask import Flask, current_app, g, has_app_context
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy import event, text
from sqlalchemy.exc import IntegrityError
from sqlalchemy.pool import NullPool

from factories.jobs import make_kind, value
from jobrunner import Jobs, UncommittedJobWarning
from jobrunner.testing import call, eager, run_due
from orms import url_of
from runnerkit import drain

customer = ContextVar("customer", default="nobody")


class Shop:
    """Its handler notes the application, `g` and customer that it gets."""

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
            self.seen.append((current_app.name, g._get_current_object(), customer.get()))

        async def look_async():
            look()

        self.look = self.jobs.handler("look")(look_async if is_async else look)

    def create_app(self, name, dsn):
        app = Flask(name)
        app.config["SQLALCHEMY_DATABASE_URI"] = url_of(dsn)
        self.db.init_app(app)
        return app


@pytest.fixture(params=[False, True], ids=["plain", "async"])
def shop(request, conn, dsn):
    make_kind(conn, "look")
    token = customer.set("caller")
    yield Shop(dsn, request.param)
    customer.reset(token)


def test_eager_job_gets_the_context_of_the_request_and_no_other_variable(shop):
    with eager(), shop.app.test_request_context():
        shop.look.enqueue()
        shop.db.session.commit()
        assert shop.seen == [("test", g._get_current_object(), "nobody")]


def test_due_jobs_run_on_the_application_of_the_test(shop):
    with shop.app.app_context():
        shop.jobs.enqueue_many([shop.look.new()] * 2)
        run_due(shop.db.session, shop.jobs)
        assert shop.seen == [("test", g._get_current_object(), "nobody")] * 2


def test_called_handler_runs_on_the_application_of_the_test(dsn):
    shop = Shop(dsn, is_async=False)
    with shop.app.app_context():
        call(shop.look, {})
        assert shop.seen == [("test", g._get_current_object(), "nobody")]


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
        bank.Account = Account
        bank.load = lambda: db.session.get(Account, 1)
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
        bank.load().points += 10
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
        bank.load().points = None
        with pytest.raises(IntegrityError):
            bank.db.session.commit()
        bank.db.session.rollback()

    assert points_after(bank, conn, grant) == 0


def test_forgotten_commit_loses_only_the_writes_of_the_session(bank, conn):
    def grant(ctx):
        bank.load().points += 1
        bank.db.session.commit()
        bank.load().points += 10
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
        bank.load().points += 10
        raise ConnectionError

    grant.enqueue()
    with pytest.raises(ConnectionError):
        run_due(bank.db.session, bank.jobs)
    bank.db.session.commit()
    assert bank.account.points == 0


@pytest.fixture
def grant(bank):
    @bank.jobs.handler("grant")
    def grant():
        with bank.db.session.begin():
            bank.load().points += 10
        bank.db.session.remove()

    return grant


def test_commit_of_a_due_job_reaches_the_test_and_other_connections(bank, conn, grant):
    grant.enqueue()
    run_due(bank.db.session, bank.jobs)
    assert bank.account.points == 10
    assert value(conn, "select points from account") == 10
    assert value(conn, "select status::text from mdm.aa_job") == "done"


def test_commit_of_a_handler_saves_its_change_to_an_object_in_g(bank, conn):
    @bank.jobs.handler
    def grant():
        g.account.points += 10
        bank.db.session.commit()

    g.account = bank.account
    grant.enqueue()
    run_due(bank.db.session, bank.jobs)
    assert value(conn, "select points from account") == 10


def test_other_connections_of_a_handler_see_each_of_its_commits(bank, conn):
    def grant():
        for points in 1, 2:
            bank.load().points = points
            bank.db.session.commit()
            with bank.db.session.get_bind().connect() as other:
                assert other.scalar(text("select points from account for update nowait")) == points
        bank.load().points = 3
        bank.db.session.flush()

    assert points_after(bank, conn, grant) == 2


def test_due_job_runs_on_the_connection_of_the_session(bank, grant):
    grant.enqueue()
    run_due(bank.db.session.connection(), bank.jobs)
    assert bank.account.points == 10
    bank.db.session.rollback()


def test_due_job_runs_inside_a_block_of_the_test(bank, conn, grant):
    bank.db.session.commit()
    with bank.db.session.begin():
        grant.enqueue()
        run_due(bank.db.session, bank.jobs)
    assert value(conn, "select points from account") == 10


def test_view_can_roll_back_after_an_eager_job(bank, conn, grant):
    @bank.app.post("/")
    def view():
        grant.enqueue()
        points = bank.account.points
        bank.db.session.rollback()
        return str(points)

    with eager():
        assert bank.app.test_client().post("/").text == "10"
    assert value(conn, "select count(*) from account") == 0


@pytest.mark.parametrize("holder", ["session", "other connection"])
def test_eager_job_of_a_test_needs_no_further_commit(bank, conn, grant, holder):
    with eager():
        grant.enqueue(bank.db.session if holder == "session" else conn)
    assert value(conn, "select points from account") == 10


def test_fixture_that_rolls_back_its_connection_undoes_the_commits_of_handlers(bank, conn, grant, monkeypatch):
    bank.db.session.commit()
    with bank.db.engine.connect() as connection, connection.begin() as outer, monkeypatch.context() as patch:
        patch.setitem(bank.db.engines, None, connection)
        grant.enqueue()
        run_due(bank.db.session, bank.jobs)
        assert bank.account.points == 10
        bank.db.session.close()
        outer.rollback()
    assert value(conn, "select points from account") == 0


@pytest.mark.parametrize("holder", ["session", "other connection"])
@pytest.mark.parametrize("moment", ["before_flush", "after_flush", "before_commit"])
def test_enqueue_in_a_listener_keeps_the_rows_of_the_request(bank, conn, grant, moment, holder):
    session = bank.db.session()
    session.commit()
    event.listen(session, moment, lambda *_: grant.enqueue(session if holder == "session" else conn), once=True)
    session.add(bank.Account(id=2, points=2))
    with eager():
        session.commit()
    assert value(conn, "select array_agg(points order by id) from account") == [10, 2]


def test_committed_step_outlasts_a_wait_in_the_transaction_of_a_request(bank, conn):
    def grant(job, ctx):
        ctx.step("grant", lambda: setattr(bank.load(), "points", 10))
        bank.db.session.commit()
        ctx.sleep("embargo", 0)

    with bank.db.session.begin_nested(), eager():
        bank.jobs.handler("grant")(grant).enqueue(conn)
    bank.db.session.commit()
    assert value(conn, "select array_agg(status::text) from mdm.aa_job") == ["done"]
    assert value(conn, "select points from account") == 10


def test_listener_sees_the_new_rows_of_each_commit_once(bank):
    @bank.jobs.handler
    def grant():
        bank.db.session.add(bank.Account(id=3, points=0))
        bank.db.session.commit()

    @bank.app.post("/")
    def view():
        grant.enqueue()
        bank.db.session.add(bank.Account(id=2, points=0))
        with bank.db.session.no_autoflush:
            bank.look.enqueue()
        bank.db.session.commit()
        return ""

    seen = []
    event.listen(bank.db.session, "before_commit", lambda session: seen.append([each.id for each in session.new]))
    with eager():
        bank.app.test_client().post("/")
    assert seen == [[3], [2]]


@pytest.mark.parametrize("commits", [False, True])
def test_session_does_not_disturb_the_writes_of_ctx(bank, conn, commits):
    def grant(ctx):
        bank.db.session.execute(text("select"))
        ctx.connection().execute("update account set points = points + 10")
        if commits:
            bank.db.session.commit()

    assert points_after(bank, conn, grant) == 10


@pytest.fixture(params=["runner", "run_due"])
def run_grant(request, bank, conn, dsn):
    """Run a handler as far as it gets, and return its status."""

    def run(handler):
        job_id = bank.jobs.handler("grant")(handler).enqueue()
        bank.db.session.commit()
        if request.param == "runner":
            drain(dsn, dict(bank.jobs))
        else:
            run_due(bank.db.session, bank.jobs, raise_errors=False)
            bank.db.session.commit()
        return bank.jobs.status(conn, job_id)

    return run


def test_step_whose_change_a_wait_would_lose_stops_the_job(bank, run_grant):
    def grant(ctx):
        ctx.step("read", lambda: bank.load().points)
        ctx.step("grant", lambda: setattr(bank.load(), "points", 10))
        ctx.sleep("embargo", 0)

    assert "A replay runs 'grant' again" in run_grant(grant).last_error


def test_steps_that_read_or_are_committed_run_once(bank, conn, run_grant):
    def add(points):
        bank.load().points += points
        bank.db.session.flush()

    def add_in_chunk(ctx):
        bank.load()
        with ctx.chunk() as chunk:
            chunk.connection.execute("update account set points = points + 100")

    def grant(ctx):
        ctx.step("itself", lambda: (add(1), bank.db.session.commit()))
        ctx.step("later", lambda: add(10))
        bank.db.session.commit()
        ctx.step("read", lambda: bank.load().points)
        ctx.step("chunk", lambda: add_in_chunk(ctx))
        ctx.sleep("embargo", 0)

    assert run_grant(grant).status == "done"
    assert value(conn, "select points from account") == 111
