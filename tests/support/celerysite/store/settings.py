import os

from celery.schedules import crontab
from psycopg.conninfo import conninfo_to_dict

where = conninfo_to_dict(os.environ["SITE_DSN"])
address = {key.upper(): where[key] for key in ("host", "port", "user")}
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": where["dbname"], **address}}
SECRET_KEY = "for tests"
USE_TZ = True
TIME_ZONE = "Europe/Berlin"
INSTALLED_APPS = ["jobrunner.django", "store"]
LOGGING = {"version": 1, "disable_existing_loggers": True}  # applied again when Celery imports the tasks
CELERY_BROKER_URL = "memory://"
CELERY_BEAT_SCHEDULE = {"nightly": {"task": "store.tasks.total", "schedule": crontab(0, 3), "args": [[]]}}
