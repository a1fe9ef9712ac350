"""Refuses --tenants for a runner that could never get a job."""

from collections.abc import Mapping

from jobrunner.admin.queries.limit_gaps import TENANTLESS_KINDS
from jobrunner.errors import UsageError
from jobrunner.kinds import HANDLERS
from jobrunner.model.job import Handler


def require_kind_with_tenants(handlers: Mapping[str, Handler]) -> None:
    """Raise UsageError if no selected kind has jobs of tenants. An application's own kind may, whatever its name."""
    if handlers and all(kind in TENANTLESS_KINDS and handler is HANDLERS[kind] for kind, handler in handlers.items()):
        raise UsageError(
            f"the jobs of {', '.join(sorted(handlers))} belong to no tenant, so this runner would get none:"
            " leave out --tenants, and unset JOBRUNNER_TENANTS"
        )
