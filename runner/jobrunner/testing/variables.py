"""The context variables with which a job starts in a test."""

import contextvars
import sys
from typing import Final

in_eager_job: Final = contextvars.ContextVar("in_eager_job", default=False)


def job_variables() -> contextvars.Context:
    """Return fresh context variables, as a runner gives each job, but keep Flask's application context.

    That context selects the test's database. Without it, middleware would push the runner's application,
    and the handler would write to the real database.
    """
    variables = contextvars.Context()
    for variable, value in contextvars.copy_context().items():
        if variable is in_eager_job or _is_flask_context(value):
            variables.run(variable.set, value)
    return variables


def _is_flask_context(value: object) -> bool:
    """Flask's variable is private, so go by its value. `isinstance` would evaluate the lazy objects of others."""
    flask_contexts = sys.modules.get("flask.ctx")
    return flask_contexts is not None and issubclass(type(value), flask_contexts.AppContext)
