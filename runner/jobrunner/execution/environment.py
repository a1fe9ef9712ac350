"""Checks that a runner has what its handlers require with `needs`."""

from __future__ import annotations

import logging
from collections.abc import Mapping

import psycopg

from jobrunner.errors import JobrunnerError, UsageError
from jobrunner.execution.outcome import outcome_of
from jobrunner.job import Handler, Need, traits_of
from jobrunner.logs import event


def able(handlers: Mapping[str, Handler], environ: Mapping[str, str], *, named: bool) -> dict[str, Handler]:
    """Return the handlers that have what they need of this runner (see `needs`).

    Without its variable, a kind is refused if it was `named`, else left out. Raises UsageError with the remedy.
    """
    return {kind: handler for kind, handler in handlers.items() if _is_able(kind, handler, environ, named)}


def _is_able(kind: str, handler: Handler, environ: Mapping[str, str], named: bool) -> bool:
    need = traits_of(handler).needs
    if not isinstance(need, Need):
        return True
    if need.variable and not environ.get(need.variable, "").strip():
        text = f"kind {kind} cannot run here: {need.variable} is not set: set it to {need.value}"
        if named:
            raise UsageError(text)
        event(logging.INFO, "kind_left_out", job_kind=kind, reason=text)
        return False
    try:
        need.check(environ)
    except (JobrunnerError, psycopg.Error):
        raise
    except Exception as error:  # the check may be code of another package
        found = outcome_of(error)
        raise UsageError(f"kind {kind} cannot run here: {found.text}: see {found.where}") from error
    return True
