"""The test helpers with a Flask application factory, and the hook of the Flask guide."""

from contextlib import nullcontext
from contextvars import ContextVar

import pytest
from flask import Flask, current_app, has_app_context
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy import NullPool

from factories.jobs import make_kind
from jobrunner import Jobs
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
