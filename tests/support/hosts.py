"""Applications that mount the dashboard at PREFIX, on real servers. Their login is a cookie with a name."""

import threading
from contextlib import contextmanager

import flask
from fastapi import FastAPI
from psycopg.conninfo import make_conninfo
from werkzeug.serving import make_server

import jobrunner.web.flask
from browser import ADMIN, PASSWORD, Browser, close_browsers, hosting
from jobrunner.web import dashboard

PREFIX = "/admin/jobs"


def login_dsn(server, role=ADMIN):
    return make_conninfo(server.dsn(), user=role, password=PASSWORD)


def staff_name(request):
    return request.cookies.get("staff")


def staff(address, name="ada"):
    """A browser that is logged in to the application."""
    browser = Browser(address)
    browser.client.cookies["staff"] = name
    return browser


def defaults(address):
    return {"user": staff_name, "changes": True, "url": address + PREFIX}


def in_fastapi(dsn, prefix=PREFIX, **options):
    def make_app(address):
        app = FastAPI()
        app.add_api_route("/ping", lambda: "pong")
        app.mount(prefix, dashboard(dsn, **defaults(address) | options))
        return app

    return hosting(make_app)


@contextmanager
def in_flask(dsn, prefix=PREFIX, **options):
    app = flask.Flask("shop")
    app.add_url_rule("/ping", "ping", lambda: "pong")
    app.before_request(lambda: flask.request.form.get("language"))  # a hook that consumes the body
    server = make_server("127.0.0.1", 0, app, threaded=True)
    address = f"http://127.0.0.1:{server.port}"
    app.register_blueprint(jobrunner.web.flask.dashboard(dsn, **defaults(address) | options), url_prefix=prefix)
    thread = threading.Thread(target=server.serve_forever, args=[0.01])
    thread.start()
    try:
        yield address
    finally:
        close_browsers()
        server.shutdown()
        thread.join(30)
