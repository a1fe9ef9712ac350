"""The log of failed posts."""

import logging
from uuid import uuid4

from jobrunner.kinds.outbox.db import Posted
from jobrunner.kinds.outbox.failure_log import FailureLog

LOGGER = logging.getLogger("tests")


def test_each_endpoint_gets_one_line_a_minute(caplog):
    first, second = uuid4(), uuid4()
    posts = [(0, first), (1, first), (30, second), (59, first), (60, first), (61, second), (90, second)]
    log = FailureLog(clock=iter(at for at, _ in posts).__next__)
    for event_id, (_, endpoint_id) in enumerate(posts):
        log.note(Posted(event_id, endpoint_id, None, "TimeoutError"), LOGGER)
    assert [record.event_id for record in caplog.records] == [0, 2, 4, 6]
    assert {record.error for record in caplog.records} == {"TimeoutError"}


def test_delivered_and_released_posts_are_not_logged(caplog):
    log = FailureLog()
    log.note(Posted(1, uuid4(), 204, None), LOGGER)
    log.note(Posted(2, uuid4(), None, None), LOGGER)
    assert caplog.records == []
