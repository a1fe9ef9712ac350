"""Gives a subcommand's wrapper an option that the subcommand's own function does not have."""

from collections.abc import Callable
from typing import Any

from jobrunner.util.signatures import signature_of


def add_option(wrapper: Callable[..., None], name: str, annotation: Any, *, after: str) -> None:
    """Add a parameter to the signature and annotations of a wrapper, from which Typer reads a command's options."""
    signature = signature_of(wrapper)
    parameters = list(signature.parameters.values())
    position = list(signature.parameters).index(after)
    parameters.insert(position + 1, parameters[position].replace(name=name, annotation=annotation, default=None))
    vars(wrapper)["__signature__"] = signature.replace(parameters=parameters)
    wrapper.__annotations__ = {parameter.name: parameter.annotation for parameter in parameters}
