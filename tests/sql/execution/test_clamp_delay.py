"""_clamp_delay: what a caller asks for, within 0 and the cap, in seconds; NULL stays NULL."""

from datetime import timedelta

import pytest

from factories.jobs import CLAMPED_DELAYS, Connection, value

QUERY = "select mdm._clamp_delay(%s::interval, '6 hours')"


@pytest.mark.parametrize(("given", "clamped"), CLAMPED_DELAYS)
def test_delay_is_clamped_between_zero_and_the_cap(conn: Connection, given: str, clamped: timedelta) -> None:
    assert value(conn, QUERY, given) == clamped


def test_null_delay_stays_null(conn: Connection) -> None:
    assert value(conn, QUERY, None) is None


@pytest.mark.parametrize("given", ["1 day", "2 days -1 hour", "1 month"])
def test_clamped_delay_is_in_hours_not_days(conn: Connection, given: str) -> None:
    query = "select extract(day from d), extract(month from d) from mdm._clamp_delay(%s::interval, '87600 h') d"
    assert conn.execute(query, (given,)).fetchall() == [(0, 0)]
