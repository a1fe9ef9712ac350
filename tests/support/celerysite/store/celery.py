from celery import Celery

from jobrunner.celery import attach

app = Celery("store")
attach(app)
app.config_from_object("django.conf:settings", namespace="CELERY")
app.autodiscover_tasks()
