from store.celery import app as celery_app  # noqa: F401
