"""`jobs.kind` enqueues by name."""

import asyncio
from dataclasses import dataclass
from datetime import date
from uuid import UUID, uuid4

import psycopg
import pytest

from factories.jobs import make_kind, value
from jobrunner import Jobs
from jobrunner.testing import eager, run_due


@dataclass
class Parcel:
    due: date


@pytest.fixture
def jobs(conn):
    make_kind(conn, "ship")
    return Jobs(connection=lambda: conn)


def test_arguments_reach_a_handler_that_the_producer_lacks(conn, jobs):
    sent = {"name": uuid4(), "parcels": [Parcel(date(2100, 1, 1))]}
    with eager():
        jobs.kind("ship").enqueue(**sent)
    worker = Jobs()
    received = {}

    @worker.handler
    def ship(name: UUID, parcels: list[Parcel]):
        received.update(name=name, parcels=parcels)

    run_due(conn, worker)
    assert received == sent


def test_options_apply_to_every_way_to_enqueue(conn, dsn, jobs):
    ship = jobs.kind("ship").options(key="one", at="2h", expires="1d")

    async def enqueue():
        async with await psycopg.AsyncConnection.connect(dsn) as connection:
            return [await ship.enqueue(connection), await ship.aenqueue(connection)]

    assert [ship.enqueue(), *jobs.enqueue_many([ship.new()])] == asyncio.run(enqueue())
    assert value(conn, "select array_agg(available_at > now() + '1h') from mdm.aa_job") == [True]


def test_handler_that_is_imported_later_checks_arguments_and_runs_eagerly(jobs):
    named = jobs.kind("ship").options(max_attempts=2)

    @jobs.handler
    def ship(job, order_id: int):
        return [order_id, job.max_attempts]

    with pytest.raises(TypeError, match="order_id is missing"):
        named.enqueue()
    with eager():
        assert jobs.status(named.enqueue(order_id=7)).result == [7, 2]


def test_mistakes_are_explained(jobs):
    ship = jobs.kind("ship")
    with pytest.raises(TypeError, match="pass them by name"):
        ship.enqueue(7)
    for use in (ship, ship.run, lambda: ship.on_death(print)):
        with pytest.raises(TypeError, match="can only enqueue"):
            use()
    with pytest.raises(TypeError, match="needs the name"):
        jobs.kind("")
    with pytest.raises(psycopg.Error, match="shipp"):
        jobs.kind("shipp").enqueue()
