"""What a runner's context tells the built-in kinds, beyond the public `Context`."""

from abc import abstractmethod
from typing import Protocol, runtime_checkable


@runtime_checkable
class BacklogAware(Protocol):
    """A context whose process goes on to further jobs. The contexts of `jobrunner.testing` are not of this type."""

    @property
    @abstractmethod
    def has_backlog(self) -> bool:
        """Whether more jobs of this kind are about to start here. False under a lock key or concurrency limit.

        Any thread may ask, also after the job has ended.
        """
