"""Runs a Celery application on the queue, without a broker. It needs the extra `celery`."""

try:
    import celery  # noqa: F401
except ModuleNotFoundError as missing:
    missing.add_note("To run Celery tasks, install mdm-jobs with the extra `celery`.")
    raise

from jobrunner.celery.app import attach, detach

__all__ = ["attach", "detach"]
