"""The size of a job's chunks follows the time that they take."""

import random

import pytest

from jobrunner.kinds.chunk_sizes import MAX_ROWS, ChunkSize

TARGET = 0.15
ROW = 0.0001


def run(size, costs):
    """Return the rows and seconds of each chunk. A cost is the overhead and the time of a row."""
    chunks = []
    for overhead, per_row in costs:
        seconds = overhead + size.rows * per_row
        chunks.append((size.rows, seconds))
        size.adjust(seconds)
    return chunks


@pytest.mark.parametrize(
    ("rows", "seconds", "expected"),
    [
        (1000, TARGET, 1000),
        (1000, TARGET * 2, 500),
        (1000, TARGET / 10, 2000),
        (4000, TARGET / 8, MAX_ROWS),
        (MAX_ROWS, TARGET / 10, MAX_ROWS),
        (1000, 0.0, 2000),
        (1, 60.0, 1),
        (1, 0.0, 2),
    ],
)
def test_chunks_aim_at_equal_time(rows, seconds, expected):
    size = ChunkSize(rows, TARGET)
    size.adjust(seconds)
    assert size.rows == expected


@pytest.mark.parametrize("overhead", [0.14, 0.164, 0.5, 5.0])
def test_chunk_stops_shrinking_when_that_does_not_shorten_it(overhead):
    noise = random.Random(1)
    chunks = run(ChunkSize(500, TARGET), [(overhead * noise.uniform(0.95, 1.05), ROW) for _ in range(200)])[50:]
    assert min(rows for rows, _ in chunks) >= 200
    assert max(seconds for _, seconds in chunks) < max(1.6 * overhead, overhead + TARGET)


def test_chunks_stay_large_while_the_overhead_creeps_up():
    chunks = run(ChunkSize(500, TARGET), [(step / 2000, ROW) for step in range(1000)])
    assert min(rows for rows, _ in chunks) >= 100


def test_expensive_rows_still_shrink_a_chunk_to_one_row():
    chunks = run(ChunkSize(500, TARGET), [(0.002, ROW)] * 20 + [(0.002, 1.0)] * 20)
    assert [rows for rows, _ in chunks[21:]] == [1] * 19


@pytest.mark.parametrize("slow_chunks", [2, 50])
def test_chunks_are_short_again_when_the_overhead_ends(slow_chunks):
    chunks = run(ChunkSize(500, TARGET), [(2.0, ROW)] * slow_chunks + [(0.002, ROW)] * 30)
    assert [seconds for _, seconds in chunks[-10:]] == pytest.approx([TARGET] * 10, rel=0.05)


@pytest.mark.parametrize("overhead", [0.1, 0.14, 0.2, 5.0])
def test_chunks_recover_from_a_stall_that_shrank_them_to_one_row(overhead):
    chunks = run(ChunkSize(500, TARGET), [(100.0, ROW)] + [(overhead, ROW)] * 200)
    assert chunks[1][0] == 1
    assert chunks[-1][0] >= 50


def test_expensive_rows_are_seldom_tried_in_pairs():
    rows = [rows for rows, _ in run(ChunkSize(1, TARGET), [(0.002, 1.0)] * 200)]
    assert max(rows) == 2
    assert rows.count(2) <= 10
