"""A wait for a queue ends, however short its timeout is."""

from queue import Empty, SimpleQueue

import pytest

from jobrunner.util.queues import get_within
from sessions import background, result


def test_timeout_that_passes_during_the_call_ends_the_wait():
    queue = SimpleQueue()

    def take_and_wait():
        for number in range(10_000):
            queue.put(number)
            assert get_within(queue, None) == number
            with pytest.raises(Empty):
                get_within(queue, 1e-9)

    try:
        result(background(take_and_wait))
    finally:
        queue.put(None)  # ends a wait that hangs
