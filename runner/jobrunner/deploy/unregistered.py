"""Warns of the handlers of a starting runner whose kinds the database does not know, and says how to register them."""

import logging
from collections.abc import Mapping, Sequence

from jobrunner.db.queries.process import job_kind_settings
from jobrunner.db.session import Session
from jobrunner.model.job import traits_of
from jobrunner.process.launcher import reworded
from jobrunner.process.logs import event


def registered_kinds(session: Session, handlers: Mapping[str, object]) -> set[str]:
    """Return the kinds of these handlers that the database knows."""
    return {each.job_kind for each in session.run(job_kind_settings(kinds=list(handlers)))}


def warn_of_unregistered(handlers: Mapping[str, object], registered: set[str], modules: Sequence[str]) -> None:
    """Warn of each kind that is not `registered`. `modules` define the handlers; entry points need none."""
    for kind in sorted(handlers.keys() - registered):
        remedy = reworded(_registration_advice(kind, handlers[kind], modules))
        event(logging.WARNING, "kind_not_registered", job_kind=kind, remedy=remedy)


def _registration_advice(kind: str, handler: object, modules: Sequence[str]) -> str:
    # A deployment takes the settings of a kind that was made by hand for overrides, so a declared kind never gets this.
    if traits_of(handler).kind_settings is None:
        name = kind.replace("'", "''")
        return f"as mdm_admin, run `select mdm.set_job_kind('{name}', '{{}}')`"
    if modules:
        return f"run `jobrunner migrate --handlers {','.join(modules)}`"
    return "as mdm_admin, run `jobrunner kinds --register`"
