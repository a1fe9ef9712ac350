"""From where a claim looks: exactly, ten seconds back, or a moment; told by an injected clock."""

from __future__ import annotations

import json
from datetime import UTC, datetime
from typing import Any

import pytest

from jobrunner.job import ClaimedRow
from jobrunner.worker.claim.floor import Floor

pytestmark = pytest.mark.any_version

T0 = 1_700_000_000.0


def row(available_epoch: float, kind: str = "a", priority: int = 100) -> ClaimedRow:
    return ClaimedRow(
        1, 1, kind, None, priority, available_epoch, "{}", None, 1, 5, None, 0, "w", T0, T0, 0, 0, False, None
    )


def epoch_of(floor: str | None, kind: str = "a", priority: int = 100) -> float:
    assert floor is not None
    return datetime.fromisoformat(json.loads(floor)[kind][str(priority)]).timestamp() - T0


def primed(*rows: ClaimedRow, now: float = 0.0) -> Floor:
    """A floor after an exact scan at `now` that took no time."""
    floors = Floor()
    assert floors.next(now) is None
    floors.claimed(rows, now, now)
    return floors


def test_floor_first_scan_is_exact_and_the_next_starts_a_margin_below_what_was_claimed() -> None:
    floors = primed(row(T0), row(T0 + 5))
    floors.next(0.1)  # the wide one
    assert epoch_of(floors.next(0.2)) == pytest.approx(4.95)


def test_floor_look_ten_seconds_back_once_a_second() -> None:
    floors = primed(row(T0))
    assert epoch_of(floors.next(0.1)) == pytest.approx(-10)
    assert epoch_of(floors.next(0.2)) == pytest.approx(-0.05)
    assert epoch_of(floors.next(0.99)) == pytest.approx(-0.05)


def test_floor_scan_exactly_again_after_a_second_of_the_clock() -> None:
    floors = primed(row(T0))
    assert floors.next(0.999) is not None
    assert floors.next(1.001) is None


def scan_exactly(floors, began, seconds):
    assert floors.next(began) is None
    floors.claimed([row(T0)], began, began + seconds)


def test_slow_claim_does_not_delay_the_next_exact_scan():
    floors = Floor()
    scan_exactly(floors, 0.0, 3.5)
    scan_exactly(floors, 4.51, 60.0)
    assert floors.next(65.5) is not None
    assert floors.next(65.52) is None


def test_exact_scans_that_stay_slow_take_a_sixth_of_the_time():
    floors = Floor()
    for began in (0.0, 10.0, 20.0):
        scan_exactly(floors, began, 0.5)
    assert floors.next(22.99) is not None
    scan_exactly(floors, 23.01, 0.01)
    assert floors.next(24.03) is None


def test_floor_row_below_the_floor_pulls_it_down() -> None:
    floors = primed(row(T0 + 100))
    floors.next(0.1)
    floors.claimed([row(T0 + 95), row(T0 + 120)], 0.1, 0.1)
    assert epoch_of(floors.next(0.2)) == pytest.approx(94.95)


def test_floor_keep_lanes_apart() -> None:
    floors = primed(row(T0, "a", 1), row(T0 + 50, "a", 2), row(T0 + 70, "b", 1))
    floors.next(0.1)
    floor = floors.next(0.2)
    assert (epoch_of(floor, "a", 1), epoch_of(floor, "a", 2), epoch_of(floor, "b", 1)) == pytest.approx(
        (-0.05, 49.95, 69.95)
    )


def test_floor_forget_a_lane_that_gave_nothing_for_a_minute() -> None:
    floors = primed(row(T0, "a", 1), row(T0, "a", 2))
    floors.next(40.0)
    floors.claimed([row(T0 + 1, "a", 2)], 40.0, 40.0)
    floors.next(61.0)
    floors.claimed([], 61.0, 61.0)
    floor = floors.next(61.5)
    assert floor is not None
    assert list(json.loads(floor)["a"]) == ["2"]


def test_floor_without_lanes_are_exact() -> None:
    floors = primed()
    assert floors.next(0.01) is None


def test_floor_of_a_drain_are_always_exact() -> None:
    floors = Floor(exact_only=True)
    floors.next(0.0)
    floors.claimed([row(T0)], 0.0, 0.0)
    assert floors.next(0.1) is None


@pytest.mark.parametrize("epoch", [float("-inf"), -1e18, 0.0, 253402300799.0, 1e18, float("inf")])
def test_floor_write_any_instant_that_a_row_can_have(epoch: float) -> None:
    floors = primed(row(epoch))
    floor = floors.next(0.1)
    assert floor is not None
    assert 1970 <= datetime.fromisoformat(json.loads(floor)["a"]["100"]).astimezone(UTC).year <= 9999


def test_floor_are_what_the_database_takes(conn: Any) -> None:
    floor = primed(row(T0, "reindex", -5)).next(0.1)
    assert floor is not None
    from jobrunner.db.call import read, send
    from jobrunner.db.queries.worker import claim_job

    call = claim_job(worker_id="w", kinds=["reindex"], tenant_ids=None, limit=1, floor=floor)
    assert read(send(conn, call), call) == []


def test_floor_stays_exact_while_scans_find_new_priorities() -> None:
    floors = primed(row(T0, "a", 1))
    assert floors.next(1.5) is None
    floors.claimed([row(T0, "a", 2)], 1.5, 1.5)
    assert floors.next(1.6) is None
    floors.claimed([row(T0, "a", 2)], 1.6, 1.6)
    assert floors.next(1.7) is not None


def test_floor_leaves_out_a_kind_with_many_priorities() -> None:
    floors = primed(*(row(T0, "a", priority) for priority in range(1000)), row(T0, "b"))
    assert list(json.loads(floors.next(0.1))) == ["b"]
