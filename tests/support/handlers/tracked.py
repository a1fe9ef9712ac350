"""A program in which jobs of every sort fail under Sentry. It prints each event as JSON, and sends nothing.

Its arguments are the DSN, the code that sets Sentry up, and the secret. The SDK patches other libraries for good, so
it needs a process of its own.
"""

import json
import sys
import threading
from dataclasses import dataclass
from functools import partial

import django
import psycopg
import sentry_sdk
from django.conf import settings
from django.tasks import task
from psycopg.conninfo import conninfo_to_dict

from celerykit import shop_of
from factories.jobs import enqueue, make_kind, make_tenant
from jobrunner import Context, Jobs
from jobrunner.kinds.email.handler import email_send
from runnerkit import drain

DSN, RECIPE, SECRET = sys.argv[1:]
jobs = Jobs()


class Printer(sentry_sdk.transport.Transport):
    def capture_envelope(self, envelope):
        for item in envelope.items:
            sys.stdout.write(json.dumps(item.payload.json) + "\n")


@dataclass
class Charge:
    card: str
    is_quoted: bool


def fail(sort, card, is_quoted):
    raise TimeoutError(f"{sort}: no answer for {card if is_quoted else 'a card'}")


@jobs.handler
def plain(card: str, is_quoted: bool):
    fail("plain", card, is_quoted)


@jobs.handler
async def awaited(card: str, is_quoted: bool):
    fail("awaited", card, is_quoted)


@jobs.handler
def workflow(ctx: Context, card: str, is_quoted: bool):
    ctx.step("reserve", lambda: 1)
    ctx.step("charge", lambda: fail("workflow", card, is_quoted))


@jobs.handler
def threaded(card: str, is_quoted: bool):
    thread = threading.Thread(target=fail, args=("threaded", card, is_quoted))
    thread.start()
    thread.join()


@jobs.handler
def complaining(ctx: Context, card: str, is_quoted: bool):
    ctx.logger.error("the bank is slow")


@jobs.bulk(Charge, size=2)
def bulk(ctx, charges):
    fail("bulk", charges[0].card, charges[0].is_quoted)


@jobs.bulk(Charge, size=2)
def bulk_item(ctx, charges):
    for each in charges:
        try:
            fail("bulk_item", each.card, each.is_quoted)
        except TimeoutError as error:
            ctx.fail(each, error)


@jobs.handler
def unredacted(colour: str):
    raise TimeoutError("unredacted: no answer")


def run_native_jobs(conn):
    for kind in jobs:
        make_kind(conn, kind, redact=[] if kind == "unredacted" else ["card"], max_attempts=1)
        for is_quoted in (False, True):
            enqueue(
                conn, kind, {"colour": "teal"} if kind == "unredacted" else {"card": SECRET, "is_quoted": is_quoted}
            )
    mail = {"to": ["a@example.org"], "subject": "Hello", "text": SECRET}
    enqueue(conn, "email_send", mail, tenant_id=make_tenant(conn), max_attempts=1)
    drain(DSN, {**jobs, "email_send": email_send})


def run_celery_tasks():
    with shop_of(DSN) as shop:

        @shop.task(name="charge", job_settings={"redact": ["card"]})
        def charge(card, is_quoted):
            fail("celery", card, is_quoted)

        shop.deploy()
        charge.delay(SECRET, False)
        charge.delay(card=SECRET, is_quoted=True)
        shop.work()


def django_charge(card, is_quoted):
    fail("django", card, is_quoted)


def run_django_tasks(conn):
    options = conninfo_to_dict(DSN)
    database = {"ENGINE": "django.db.backends.postgresql", "NAME": options.pop("dbname"), "OPTIONS": options}
    settings.configure(
        INSTALLED_APPS=["jobrunner.django"],
        DATABASES={"default": database},
        TASKS={"default": {"BACKEND": "jobrunner.django.Backend"}},
    )
    django.setup()
    from jobrunner.django import handlers

    globals()["django_charge"] = charge = task(django_charge)
    make_kind(conn, "django.default", redact=["card"], max_attempts=1)
    for is_quoted in (False, True):
        charge.enqueue(card=SECRET, is_quoted=is_quoted)
    drain(DSN, handlers())


def main():
    del sys.argv[1:]  # Sentry would report them
    sentry_sdk.init = partial(sentry_sdk.init, transport=Printer())
    exec(RECIPE, globals())
    with psycopg.connect(DSN, autocommit=True) as conn:
        run_native_jobs(conn)
        run_celery_tasks()
        run_django_tasks(conn)
