"""Fixtures for the Celery integration."""

import pytest

from celerykit import Site, shop_of


@pytest.fixture
def shop(dsn):
    with shop_of(dsn) as found:
        yield found


@pytest.fixture
def site(dsn, tmp_path):
    return Site(dsn, tmp_path / "log")


@pytest.fixture
def add(shop):
    @shop.task(name="add")
    def add(x, y):
        return x + y

    return add


@pytest.fixture
def noted(shop):
    """The arguments of each call of the task `note`."""
    calls = []

    @shop.task(name="note")
    def note(*args):
        calls.append(args)

    return calls
