"""Shares a process's connections and memory among endpoints, so that silent ones cannot hold up the others."""

import asyncio
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final
from uuid import UUID

from jobrunner.kinds.outbox.db import Delivery, Posted
from jobrunner.kinds.outbox.webhook import Answer, Poster

# A post starts only while fewer than this many are in flight. The gaps keep room for the endpoints of the line above.
MAX_POSTS: Final = 512  # for an endpoint with nothing in flight
MAX_POSTS_RESPONSIVE: Final = 256  # for one that has answered
MAX_POSTS_UNPROVEN: Final = 128  # for any other

# Deliveries claimed per connection: enough to keep posting while the database records results.
AHEAD: Final = 16
# Endpoints claim an equal share of this many deliveries, or one each while the bodies are large.
SHARED_DELIVERIES: Final = 2000
SHARED_CHARACTERS: Final = 64 << 20
MAX_HELD: Final = 10_000
MAX_CLAIM: Final = 1000

NOT_POSTED: Final = Answer(None, None)


@dataclass(slots=True)
class _Endpoint:
    waiting: deque[Delivery] = field(default_factory=deque)
    in_flight: int = 0
    has_answered: bool = False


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

    def room(self) -> tuple[int, int]:
        """Return how many deliveries to claim now, and how many one endpoint may have."""
        share = SHARED_DELIVERIES // max(len(self._endpoints), 1) if self._held_characters < SHARED_CHARACTERS else 1
        return min(MAX_HELD - self.held, MAX_CLAIM), max(min(share, self._per_endpoint * AHEAD, MAX_CLAIM), 1)

    def send(self, deliveries: Iterable[Delivery]) -> None:
        """Queue deliveries, and start as many posts as there is room for."""
        for delivery in deliveries:
            self.held += 1
            self._held_characters += len(delivery.body)
            self._endpoints[delivery.endpoint_id].waiting.append(delivery)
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
        while endpoint.waiting and self._may_post(endpoint):
            endpoint.in_flight += 1
            self._in_flight += 1
            self._tasks.add(asyncio.create_task(self._post(endpoint, endpoint.waiting.popleft())))

    def _may_post(self, endpoint: _Endpoint) -> bool:
        if not endpoint.in_flight:
            return self._in_flight < MAX_POSTS
        limit = MAX_POSTS_RESPONSIVE if endpoint.has_answered else MAX_POSTS_UNPROVEN
        return endpoint.in_flight < self._per_endpoint and self._in_flight < limit

    async def _post(self, endpoint: _Endpoint, delivery: Delivery) -> None:
        if delivery.error is None:
            answer = await self._poster.post(
                delivery.url, delivery.secret, delivery.webhook_id, delivery.body, delivery.headers
            )
        else:
            answer = Answer(None, delivery.error)
        endpoint.in_flight -= 1
        self._in_flight -= 1
        endpoint.has_answered = answer.status is not None
        if answer.halts_endpoint:
            self._halted.add(delivery.endpoint_id)
        self._report(delivery, answer)
        self._advance(delivery.endpoint_id)

    def _release(self, endpoint: _Endpoint) -> None:
        while endpoint.waiting:
            self._report(endpoint.waiting.popleft(), NOT_POSTED)

    def _report(self, delivery: Delivery, answer: Answer) -> None:
        self._held_characters -= len(delivery.body)
        posted = Posted(delivery.event_id, delivery.endpoint_id, answer.status, answer.error, answer.retry_after)
        self._results.append(posted)
        self._on_result(posted, answer.unexpected)
