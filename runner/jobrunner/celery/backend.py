"""The result backend of an application that has none: states, results and chords as shared values."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from datetime import timedelta
from typing import Any, Final

import psycopg
from celery import states
from celery.backends.base import KeyValueStoreBackend
from celery.canvas import maybe_signature
from celery.exceptions import ChordError
from celery.result import GroupResult, allow_join_result
from kombu.utils.encoding import bytes_to_str, ensure_bytes
from kombu.utils.uuid import uuid

from jobrunner.celery import internals
from jobrunner.celery.db import Database, Value
from jobrunner.db.backoff import is_transient
from jobrunner.logs import event

POLL_SECONDS: Final = 0.05
MIN_CHORD_SECONDS: Final = timedelta(days=7).total_seconds()  # after its latest member, time for a replay
ABSENT: Final = Value(None, 0, None)


class Backend(KeyValueStoreBackend):
    """A chord is one value: its content is the number of members, and each member that ends adds a part."""

    supports_autoexpire = True
    supports_native_join = True
    supports_result_compression = True

    def __init__(self, app: Any, database: Database) -> None:
        super().__init__(app=app, url="postgresql://")
        self._database = database

    def __reduce__(self, *args: Any) -> Any:
        return getattr, (self.app, "backend")

    # -- results

    def get(self, key: bytes) -> bytes | None:
        return self.mget([key])[0]

    def mget(self, keys: Sequence[bytes]) -> list[bytes | None]:
        names = [bytes_to_str(key) for key in keys]
        found = self._database.get(names)
        return [found.get(name, ABSENT).content for name in names]

    def set(self, key: bytes, value: str | bytes, *, is_final: bool = False) -> None:
        self._database.put(bytes_to_str(key), ensure_bytes(value), self.expires or None, is_final=is_final)

    def delete(self, key: bytes) -> None:
        self._database.delete([bytes_to_str(key)])

    def _store_result(
        self, task_id: str | None, result: Any, state: str, traceback: Any = None, request: Any = None, **_: Any
    ) -> Any:
        # Tests that call a task or run it eagerly needed no backend so far, and may have no database.
        if task_id and (self.app.conf.task_store_eager_result or not getattr(request, "is_eager", False)):
            meta = internals.result_meta(self, task_id, result, state, traceback, request)
            self.set(self.get_key_for_task(task_id), self.encode(meta), is_final=state == states.SUCCESS)
        return result

    def wait_for(self, task_id: str, timeout: float | None = None, interval: float = 0.5, **options: Any) -> Any:
        meta = super().wait_for(task_id, timeout, min(interval, POLL_SECONDS), **options)
        if on_interval := options.get("on_interval"):
            on_interval()  # as on Redis: the error of an earlier task of the canvas wins, however the polls fall
        return meta

    def get_many(
        self, task_ids: Any, timeout: float | None = None, interval: float | None = 0.5, **options: Any
    ) -> Any:
        return super().get_many(task_ids, timeout, min(interval or POLL_SECONDS, POLL_SECONDS), **options)

    # -- chords

    def apply_chord(self, header_result_args: Any, body: Any, **options: Any) -> None:
        """Keep the shape of a header with nested groups, because the body gets their results as nested lists."""
        group_id, results = header_result_args
        if not internals.is_lazy(results) and any(isinstance(each, GroupResult) for each in results):
            shape = self.encode({"result": self.app.GroupResult(group_id, results).as_tuple()})
            self._database.put(bytes_to_str(self.get_key_for_group(group_id)), ensure_bytes(shape), self._chord_seconds)

    def set_chord_size(self, group_id: str, chord_size: int) -> None:
        self._database.put(self._chord(group_id), str(chord_size).encode(), self._chord_seconds)

    def add_to_chord(self, group_id: str, result: Any) -> None:
        self._database.add_part(self._chord(group_id, ".added"), uuid(), b"", self._chord_seconds)

    def on_chord_part_return(self, request: Any, state: str, result: Any, **options: Any) -> None:
        if not request.id or not request.group:
            return
        part = ensure_bytes(self.encode([request.id, state, self.encode_result(result, state)]))
        body = maybe_signature(request.chord, app=self.app)
        error = self._database.atomically(lambda: self._add_member(request, part, body))
        if error is not None:
            event(logging.ERROR, "chord_failed", group_id=request.group, task=body.task)
            try:
                raise error
            except ChordError:
                self.chord_error_from_stack(body, error)

    def _add_member(self, request: Any, part: bytes, body: Any) -> Exception | None:
        """Add a member's result, and send the body after the last. Returns the chord's error, only the first time.

        A failed chord keeps its parts, so that it completes if the failed members are replayed.
        """
        database = self._database
        chord, added, failed = (self._chord(request.group, suffix) for suffix in ("", ".added", ".failed"))
        count = database.add_part(chord, request.id, part, self._chord_seconds, request.group_index)
        found = database.get([chord, added, failed])
        size = found[chord].content  # Celery sets it just before it sends the last member
        if size is None or count != int(size) + found.get(added, ABSENT).parts:
            return None
        try:
            with database.savepoint():
                body.delay(self._results_of(request.group))
        except Exception as error:
            if isinstance(error, psycopg.Error) and is_transient(error):
                raise
            database.put(failed, b"", self._chord_seconds)
            return None if failed in found else _chord_error(error)
        database.delete([chord, added, failed])
        return None

    def _results_of(self, group_id: str) -> list[Any]:
        results = []
        for task_id, state, result in map(self.decode, self._database.get_parts(self._chord(group_id))):
            if state in states.PROPAGATE_STATES:
                cause = self.exception_to_python(result)
                raise ChordError(f"Dependency {task_id} raised {cause!r}") from cause
            results.append(result)
        nested = self.restore_group(group_id, cache=False)
        if nested is None:
            return results
        with allow_join_result():
            return list(nested.join_native(timeout=self.app.conf.result_chord_join_timeout, propagate=True))

    def _chord(self, group_id: str, suffix: str = "") -> str:
        return str(bytes_to_str(self.get_key_for_chord(group_id, suffix)))

    @property
    def _chord_seconds(self) -> float | None:
        return max(self.expires, MIN_CHORD_SECONDS) if self.expires else None


def _chord_error(error: Exception) -> Exception:
    wrapped: Exception = error
    if not isinstance(error, ChordError):
        wrapped = ChordError(f"Callback error: {error!r}")
        wrapped.__cause__ = error
    return wrapped
