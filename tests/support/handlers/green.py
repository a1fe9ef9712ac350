"""An application that lets gevent patch its process."""

import os

from gevent import monkey

monkey.patch_all(thread=os.environ.get("GREEN_THREADS") != "no")

from celery import Celery  # noqa: E402

from jobrunner.celery import attach  # noqa: E402

app = Celery("green")
jobs = attach(app)


@app.task(name="greet")
def greet():
    return "hello"
