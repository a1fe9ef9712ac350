"""The size of a job's chunks follows the time that they take."""

import random
from statistics import median

import pytest

from jobrunner.kinds.chunk_sizes import MAX_ROWS, ChunkSize

TARGET = 0.15
ROW = 0.0001


def run(size, costs):
    """Return the rows and seconds of each chunk but the probes. A cost is the overhead and the time of a row."""
    chunks = []
    for overhead, per_row in costs:
        seconds = overhead + size.rows * per_row
        if size.rows_after_probe is None:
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
    size = ChunkSize(500, TARGET)
    run(size, [(0.002, ROW)] * 16)
    chunks = run(size, [(0.002, 1.0)] * 20)
    assert [rows for rows, _ in chunks[1:]] == [1] * 19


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
    assert rows[10:].count(2) <= 10


def simulate(seed, overhead, sigma, per_row, target=TARGET):
    """Return the rows a second of 300 chunks whose overhead varies, with the probes, and the size of each."""
    noise = random.Random(seed)
    size = ChunkSize(500, target)
    sizes = []
    total_seconds = 0
    for _ in range(300):
        seconds = overhead * noise.lognormvariate(0, sigma) + size.rows * per_row
        sizes.append(size.rows)
        total_seconds += seconds
        size.adjust(seconds)
    return sum(sizes) / total_seconds, sizes


@pytest.mark.parametrize(("overhead", "target"), [(0.16, TARGET), (0.6, TARGET), (0.6, 0.5), (5.0, TARGET)])
def test_overhead_that_varies_keeps_half_the_pace_of_a_steady_one(overhead, target):
    steady, _ = simulate(0, overhead, 0, 3 * ROW, target)
    for seed in range(20):
        varying, _ = simulate(seed, overhead, 0.3, 3 * ROW, target)
        assert varying > steady / 2


@pytest.mark.parametrize("per_row", [ROW, 0.01, 0.05])
def test_probes_neither_slow_a_local_job_nor_lengthen_its_chunks(per_row):
    pace, sizes = simulate(seed=1, overhead=0.005, sigma=0.3, per_row=per_row)
    assert pace > 0.95 / per_row
    assert max(sizes[1:]) * per_row < 1.05 * TARGET


def test_slow_rows_make_small_chunks_over_a_line_that_varies():
    for seed in range(20):
        _, sizes = simulate(seed, overhead=0.18, sigma=0.3, per_row=0.05)
        assert median(sizes) <= 6


def test_stall_during_a_probe_does_not_lengthen_the_chunks():
    size = ChunkSize(500, TARGET)
    run(size, [(0.002, ROW)] * 16)
    while size.rows > 1:
        run(size, [(0.002, ROW)])
    chunks = run(size, [(0.3, ROW)] + [(0.002, ROW)] * 30)
    assert max(seconds for _, seconds in chunks) < 1.05 * TARGET
