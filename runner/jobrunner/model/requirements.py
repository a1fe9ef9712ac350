"""`needs`: what a handler requires of the environment of its runner."""

from collections.abc import Callable, Mapping
from typing import Any, NamedTuple, TypeVar

F = TypeVar("F", bound=Callable[..., Any])


class Need(NamedTuple):
    """What a handler needs of its runner (see `needs`)."""

    variable: str  # empty if there is only a check
    value: str
    check: Callable[[Mapping[str, str]], object]


def needs(
    variable: str, value: str, check: Callable[[Mapping[str, str]], object] = lambda environ: None
) -> Callable[[F], F]:
    """Run a handler only on runners where an environment variable is set.

    A runner without the variable skips the kind, or refuses to start if `--kinds` names it.

    Args:
        variable: The name of the variable.
        value: What to set it to, for the error message.
        check: Called with the environment before the runner starts. It raises to report anything else that is missing.

    Example:
        @jobs.handler
        @needs("CARRIER_URL", "the address of the carrier's API")
        def ship_order(order_id: int): ...
    """

    def mark(handler: F) -> F:
        vars(handler)["needs"] = Need(variable, value, check)
        return handler

    return mark
