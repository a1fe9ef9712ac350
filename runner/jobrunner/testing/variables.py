"""The context variables with which a job starts in a test."""

import contextvars
from typing import Final

from jobrunner.integrations.flask import is_app_context

in_eager_job: Final = contextvars.ContextVar("in_eager_job", default=False)


def job_variables() -> contextvars.Context:
    """Return fresh context variables, as a runner gives each job, but keep Flask's application context.

    That context selects the test's database. Without it, middleware would push the runner's application,
    and the handler would write to the real database.
    """
    variables = contextvars.Context()
    for variable, value in contextvars.copy_context().items():
        if variable is in_eager_job or is_app_context(value):
            variables.run(variable.set, value)
    return variables
