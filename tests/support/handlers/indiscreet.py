"""Handlers that use a redacted value wherever they can. Spans and Sentry's events go to the files in $RECORDS."""

import json
import os
import subprocess
from contextlib import suppress
from datetime import timedelta
from pathlib import Path

import httpx
import pydantic
import sentry_sdk
import sqlalchemy
from opentelemetry import trace
from opentelemetry.instrumentation.aiohttp_client import AioHttpClientInstrumentor
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import ConsoleSpanExporter, SimpleSpanProcessor
from psycopg.conninfo import conninfo_to_dict

from jobrunner import Context, DeadJob, Jobs, RateLimited, Signal, Snooze, WaitFailed

RECORDS = Path(os.environ["RECORDS"])
SECRETIVE = {"redact": ["token"], "max_attempts": 1}


class Recorder(sentry_sdk.transport.Transport):
    def capture_envelope(self, envelope):
        with (RECORDS / "sentry").open("a") as file:
            file.writelines(json.dumps(item.payload.json) + "\n" for item in envelope.items)


sentry_sdk.init(dsn="", transport=Recorder())
provider = TracerProvider()
provider.add_span_processor(SimpleSpanProcessor(ConsoleSpanExporter(out=(RECORDS / "spans").open("a"))))
trace.set_tracer_provider(provider)
AioHttpClientInstrumentor().instrument()

jobs = Jobs()
engine = sqlalchemy.create_engine("postgresql+psycopg://", connect_args=conninfo_to_dict(os.environ["JOBRUNNER_DSN"]))


@jobs.around
def report(job, ctx):
    try:
        yield
    except Exception:
        sentry_sdk.capture_exception()
        raise


class Login(pydantic.BaseModel):
    host: str
    token: str
    port: int


@jobs.handler(**SECRETIVE)
def call_out(ctx: Context, token: str, url: str):
    with engine.connect() as conn:
        conn.execute(sqlalchemy.text("select cast(:token as text)"), {"token": token})
    subprocess.run(["true", token], check=True)
    ctx.logger.warning("calling out")
    ctx.progress(1, 2, f"sending {token}")
    httpx.get(f"{url}/{token}", params={"token": token}, trust_env=False, verify=False)
    raise ValueError(f"refused {token}")


@call_out.on_death
def mourn(dead: DeadJob):
    raise ValueError(f"lost {dead.payload['token']}")


@jobs.handler(**SECRETIVE)
def validate(token: str):
    Login.model_validate({"host": "mail.example.org", "token": token})


@jobs.handler(**SECRETIVE)
def query(ctx: Context, token: str):
    ctx.write("select %s::int", [token])


@jobs.handler(**SECRETIVE)
def run_program(token: str):
    subprocess.run(["false", token], check=True)


@jobs.handler(**SECRETIVE)
def repeat_step(ctx: Context, token: str):
    ctx.step(f"a step whose name is long enough to be cut, for {token}", lambda: 1)
    ctx.step(f"a step whose name is long enough to be cut, for {token}", lambda: 2)


@jobs.handler(**SECRETIVE)
def overlong_signal(token: str):
    Signal(f"a key that is long enough to be cut, {token}".ljust(300))


@jobs.handler(**SECRETIVE)
def overlong_step(ctx: Context, token: str):
    ctx.step(f"a name that is too long to store {token}".ljust(300), lambda: 1)


@jobs.handler(**SECRETIVE)
def answer(token: str):
    return {"sent": f"to {token}", token: 1}


@jobs.handler(**SECRETIVE)
def snooze(token: str):
    raise Snooze(3600, f"later for {token}")


@jobs.handler(**SECRETIVE)
def throttle(token: str):
    raise RateLimited(3600, f"too many for {token}", per_lock_key=True)


@jobs.handler(**SECRETIVE, strict_order=True)
def block(token: str):
    raise ValueError("blocked")


@jobs.handler(max_attempts=1)
def child(fails: bool):
    if fails:
        raise ValueError("the child has failed")


@jobs.handler(**SECRETIVE)
def flow(ctx: Context, token: str):
    ctx.step(f"mail {token}", lambda: {"token": token})
    children = [child.options(key=f"{n} {token}", lock_key=f"{n} {token}").new(fails=n > 0) for n in range(2)]
    try:
        ctx.wait(f"children of {token}", children)
    except WaitFailed:
        ctx.sleep(f"nap for {token}", 0.01)
    ctx.wait(f"first for {token}", Signal(f"first {token}"))
    last = [Signal(f"confirmed {token}"), Signal(f"own {token}", own=True), timedelta(days=1)]
    ctx.wait(f"last for {token}", last, until="first")


@jobs.handler(**SECRETIVE)
def reject_signal(ctx: Context, token: str):
    ctx.wait(f"vote of {token}", Signal(f"first {token}"))
    raise ValueError("a wrong vote")


@jobs.handler(**SECRETIVE)
def time_out(ctx: Context, token: str):
    ctx.wait(f"a wait whose name is long enough to be cut, for {token}", Signal(f"never {token}"), timeout=0.01)


@jobs.handler(**SECRETIVE)
def linger(ctx: Context, token: str):
    ctx.wait(f"answer of {token}", Signal(f"answer {token}"))


@jobs.handler(**SECRETIVE)
def go_on(ctx: Context, token: str):
    with suppress(WaitFailed):
        ctx.wait(f"reply of {token}", Signal(f"never {token}"), timeout=0.01)
    ctx.step("carry on", lambda: 1)
    raise ValueError("it has gone on")


@jobs.handler(**SECRETIVE)
def welcome(ctx: Context, token: str):
    ctx.wait(f"consent of {token}", Signal(f"consent {token}"))
    with suppress(WaitFailed):
        ctx.wait("greet", child.options(key=f"welcome {token}", lock_key=f"user {token}").new(fails=True))
