"""Fixtures for installations by a login that owns its database and has no other privileges."""

import pytest

from installed import hand_to_plain_owner


@pytest.fixture
def owner_dsn(empty_dsn):
    return hand_to_plain_owner(empty_dsn)
