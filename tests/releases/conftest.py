"""Fixtures for the tests against released versions."""

from functools import cache

import pytest

from releases.versions import RELEASED, install_release


@pytest.fixture(scope="session")
def released(tmp_path_factory):
    """Return the installation of a released commit."""
    return cache(lambda commit: install_release(commit, tmp_path_factory.mktemp(commit)))


@pytest.fixture(params=RELEASED)
def release(request, released):
    return released(request.param)


@pytest.fixture(params=["migrate", "psql"])
def how(request):
    return request.param
