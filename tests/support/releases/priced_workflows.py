"""Workflows with Decimals and a SQLAlchemy session. Both the last release and the checkout run them."""

import os
from decimal import Decimal

import psycopg
from sqlalchemy import create_engine, text
from sqlalchemy.orm import Session
from sqlalchemy.pool import NullPool

from jobrunner import Jobs, Signal

jobs = Jobs()
engine = create_engine(
    "postgresql+psycopg://", creator=lambda: psycopg.connect(os.environ["JOBRUNNER_DSN"]), poolclass=NullPool
)


def note(session, job):
    session.execute(text("insert into public.note (job_id) values (:id)"), {"id": job.id})


@jobs.handler
def quote(price: Decimal):
    return {"price": price}


@jobs.handler
def bill(job, ctx):
    fee = ctx.step("fee", lambda: Decimal("0.50"))
    with Session(engine) as session, session.begin():
        ctx.step("note", lambda: note(session, job))
    quotes = ctx.wait("quotes", [quote.new(fee), quote.new(Decimal("9.90"))])
    ctx.wait("review", Signal("review", own=True))
    return ctx.wait("total", quote.new(sum(Decimal(each["price"]) for each in quotes) + Decimal(fee)))


@jobs.handler
def flaky(job, ctx):
    with Session(engine) as session, session.begin():
        ctx.step("note", lambda: note(session, job))
        raise ConnectionError
