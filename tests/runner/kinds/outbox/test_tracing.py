"""Tracers do not see the URL of a webhook, and still see the application's own requests."""

import os
import subprocess
import sys

import pytest

from devkit.demo.hooks import SECRET, hooks

# Tracers patch aiohttp for good, so they get a process of their own.
TRACERS = {
    "OpenTelemetry": """
from opentelemetry.instrumentation.aiohttp_client import AioHttpClientInstrumentor
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import ConsoleSpanExporter, SimpleSpanProcessor

provider = TracerProvider()
provider.add_span_processor(SimpleSpanProcessor(ConsoleSpanExporter()))
AioHttpClientInstrumentor().instrument(tracer_provider=provider)
start_span = provider.get_tracer("shop").start_as_current_span
report = print
""",
    "Sentry": """
import sentry_sdk

class Printer(sentry_sdk.transport.Transport):
    def capture_envelope(self, envelope):
        print(envelope.serialize())

sentry_sdk.init(dsn="", transport=Printer(), traces_sample_rate=1)
start_span = sentry_sdk.start_span
report = sentry_sdk.capture_message
""",
}
REQUESTS = """
import asyncio, os, time
import aiohttp
from jobrunner.kinds.outbox.http import HttpPoster
from jobrunner.kinds.outbox.webhook import WebhookSettings, signed

async def request():
    poster = HttpPoster(WebhookSettings.from_environ(os.environ))
    answer = await poster.post(os.environ["WEBHOOK_URL"], os.environ["SECRET"], "1", "{}")
    assert answer.error is None, answer
    async with aiohttp.ClientSession() as session:
        headers = signed("2", int(time.time()), b"{}", os.environ["SECRET"])
        await session.post(os.environ["OWN_URL"], data=b"{}", headers=headers)

async def main():
    with start_span(name="job"):
        await request()
        report("with the breadcrumbs")

asyncio.run(main())
"""


@pytest.mark.slow
@pytest.mark.parametrize("tracer", TRACERS)
def test_tracer_exports_no_url_of_a_webhook(tracer):
    with hooks() as receiver:
        urls = {"WEBHOOK_URL": receiver.url("/kd7sf2xc8qw5?k=hv3jz6mk9yp4"), "OWN_URL": receiver.url("/own-request")}
        environ = os.environ | urls | {"JOBRUNNER_WEBHOOK_ALLOW": "127.0.0.1", "SECRET": SECRET}
        program = [sys.executable, "-c", TRACERS[tracer] + REQUESTS]
        done = subprocess.run(program, env=environ, capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stderr
    assert "/own-request" in done.stdout
    assert "kd7sf2xc8qw5" not in done.stdout
    assert "hv3jz6mk9yp4" not in done.stdout
