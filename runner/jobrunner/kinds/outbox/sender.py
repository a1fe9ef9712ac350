"""Shares a process's connections and memory among endpoints, so that silent ones cannot hold up the others.

Holds, pauses and rates are checked by the claim, so a post must begin soon after it. An endpoint therefore claims one
delivery for each of its connections. Beyond that it claims only what it can begin in a second, and what its rates
refill in a second (mdm._lock_allowed_deliveries). Those extra deliveries go back after FRESH_SECONDS.

The first ones never go back, even if they wait for the process's connections. A delivery that goes back loses its
token, and under a slow rate that would cost the tenant most of its posts. Claiming nothing extra would leave the
connections idle during each round trip to the database.
"""

import asyncio
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from math import inf
from time import monotonic
from typing import Final, NamedTuple
from uuid import UUID

from jobrunner.kinds.outbox.db import Delivery, Posted, Room
from jobrunner.kinds.outbox.webhook import Answer, Poster

# A post starts only while fewer than this many are in flight. The gaps keep room for the endpoints of the line above.
MAX_POSTS: Final = 512  # for an endpoint with nothing in flight
MAX_POSTS_RESPONSIVE: Final = 256  # for one that has answered
MAX_POSTS_UNPROVEN: Final = 128  # for any other

# The most deliveries claimed per connection: enough to keep posting while the database records results.
# It also bounds what a crash repeats, the posts without a recorded result: by default 128 for each endpoint.
AHEAD: Final = 16
AHEAD_SECONDS: Final = 1.0
FRESH_SECONDS: Final = 1.5
# Endpoints claim an equal share of this many deliveries, or one each while the bodies are large.
SHARED_DELIVERIES: Final = 2000
SHARED_CHARACTERS: Final = 64 << 20
MAX_HELD: Final = 10_000
MAX_CLAIM: Final = 1000

NOT_POSTED: Final = Answer(None, None)


class _Waiting(NamedTuple):
    delivery: Delivery
    begin_by: float


@dataclass(slots=True)
class _Endpoint:
    waiting: deque[_Waiting] = field(default_factory=deque)
    in_flight: int = 0
    has_answered: bool = False
    ahead: int = 1  # deliveries per connection, judged by its last answer


class Sender:
    """Posts the deliveries that one job has claimed, at most `per_endpoint` at a time to each endpoint."""

    def __init__(self, poster: Poster, per_endpoint: int, on_result: Callable[[Posted, str | None], None]) -> None:
        self._poster = poster
        self._per_endpoint = per_endpoint
        self._on_result = on_result
        self._endpoints = defaultdict[UUID, _Endpoint](_Endpoint)
        self._halted: set[UUID] = set()  # until the database has seen the answer that halted them
        self._tasks: set[asyncio.Task[None]] = set()
        self._results: list[Posted] = []
        self._in_flight = 0
        self._held_characters = 0
        self.held = 0  # deliveries whose results have not been collected

    def room(self) -> Room:
        """Return how many deliveries to claim now, and how many one endpoint may have."""
        share = SHARED_DELIVERIES // max(len(self._endpoints), 1) if self._held_characters < SHARED_CHARACTERS else 1
        most = max(min(share, MAX_CLAIM), 1)
        quick = {
            str(endpoint_id): min(most, self._per_endpoint * endpoint.ahead)
            for endpoint_id, endpoint in self._endpoints.items()
            if endpoint.ahead > 1 and most > self._per_endpoint
        }
        return Room(min(MAX_HELD - self.held, MAX_CLAIM), min(most, self._per_endpoint), quick)

    def send(self, deliveries: Iterable[Delivery]) -> None:
        """Queue deliveries, and start as many posts as there is room for."""
        fresh_until = monotonic() + FRESH_SECONDS
        for delivery in deliveries:
            self.held += 1
            self._held_characters += len(delivery.body)
            endpoint = self._endpoints[delivery.endpoint_id]
            is_extra = len(endpoint.waiting) + endpoint.in_flight >= self._per_endpoint
            endpoint.waiting.append(_Waiting(delivery, fresh_until if is_extra else inf))
        for endpoint_id, endpoint in list(self._endpoints.items()):
            if endpoint.waiting:
                self._advance(endpoint_id)
            elif not endpoint.in_flight:
                del self._endpoints[endpoint_id]

    def collect(self) -> list[Posted]:
        """Return the results since the last call."""
        for task in [task for task in self._tasks if task.done()]:
            self._tasks.remove(task)
            task.result()  # a post that died without a result would keep the job waiting for ever
        results = self._results
        self._results = []
        self._halted.clear()
        self.held -= len(results)
        return results

    def put_back(self, results: Sequence[Posted]) -> None:
        """Keep results that could not be recorded for the next `collect`."""
        self._results += results
        self.held += len(results)

    def release_waiting(self) -> None:
        """Report every delivery that has not started as not posted."""
        for endpoint in self._endpoints.values():
            self._release(endpoint)

    def cancel(self) -> None:
        """Abort the posts in flight."""
        self.release_waiting()
        for task in self._tasks:
            task.cancel()

    def _advance(self, endpoint_id: UUID) -> None:
        endpoint = self._endpoints[endpoint_id]
        if endpoint_id in self._halted:
            self._release(endpoint)
        while endpoint.waiting:
            if endpoint.waiting[0].begin_by < monotonic():
                endpoint.ahead = 1
                self._report(endpoint.waiting.popleft().delivery, NOT_POSTED)
            elif self._may_post(endpoint):
                endpoint.in_flight += 1
                self._in_flight += 1
                self._tasks.add(asyncio.create_task(self._post(endpoint, endpoint.waiting.popleft().delivery)))
            else:
                break

    def _may_post(self, endpoint: _Endpoint) -> bool:
        if not endpoint.in_flight:
            return self._in_flight < MAX_POSTS
        limit = MAX_POSTS_RESPONSIVE if endpoint.has_answered else MAX_POSTS_UNPROVEN
        return endpoint.in_flight < self._per_endpoint and self._in_flight < limit

    async def _post(self, endpoint: _Endpoint, delivery: Delivery) -> None:
        began = monotonic()
        if delivery.error is None:
            answer = await self._poster.post(
                delivery.url, delivery.secret, delivery.webhook_id, delivery.body, delivery.headers
            )
        else:
            answer = Answer(None, delivery.error)
        endpoint.in_flight -= 1
        self._in_flight -= 1
        seconds = max(monotonic() - began, AHEAD_SECONDS / AHEAD)
        endpoint.ahead = min(1 + int(AHEAD_SECONDS / seconds), AHEAD)
        endpoint.has_answered = answer.status is not None
        if answer.halts_endpoint:
            self._halted.add(delivery.endpoint_id)
        self._report(delivery, answer)
        self._advance(delivery.endpoint_id)

    def _release(self, endpoint: _Endpoint) -> None:
        while endpoint.waiting:
            self._report(endpoint.waiting.popleft().delivery, NOT_POSTED)

    def _report(self, delivery: Delivery, answer: Answer) -> None:
        self._held_characters -= len(delivery.body)
        posted = Posted(delivery.event_id, delivery.endpoint_id, answer.status, answer.error, answer.retry_after)
        self._results.append(posted)
        self._on_result(posted, answer.unexpected)
