"""A kind that is known by its name, so that enqueueing need not import its handler."""

from typing import Any

from jobrunner.api.kind import Kind, Shared
from jobrunner.client.frameworks import with_trace
from jobrunner.model.job import Job
from jobrunner.model.settings import Options, columns


class NamedKind(Kind[..., Any]):
    """What `Jobs.kind` returns. It looks for the handler at each enqueue, because that may be imported later."""

    def __init__(self, name: str, shared: Shared) -> None:
        def absent(job: Job | None = None) -> None:  # a handler that takes only `job` accepts any payload
            self()

        super().__init__(name, absent, {}, None, shared=shared)

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        """Refuse the call."""
        raise TypeError(f"jobs.kind({self.job_kind!r}) can only enqueue: import the handler for anything else")

    def on_death(self, function: Any, /) -> Any:
        """Refuse a reaction, which no deployment would register."""
        return self()

    def new(self, /, *args: Any, **kwargs: Any) -> dict[str, Any]:
        """Describe a job, as the handler does if it has been imported."""
        if args:
            raise TypeError(f"jobs.kind({self.job_kind!r}) does not know the order of the arguments: pass them by name")
        if known := self._shared.kinds.get(self.job_kind):
            return known.options(**self._options).new(**kwargs)
        job = {"job_kind": self.job_kind, "payload": self._parameters.payload(**kwargs)}
        return with_trace(job | columns(self._options, Options))
