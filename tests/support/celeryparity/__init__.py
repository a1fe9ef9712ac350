"""One Celery application and one table of scenarios, for `celery worker` with Redis and for `jobrunner`."""
