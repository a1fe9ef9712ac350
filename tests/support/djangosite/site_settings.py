import os

from psycopg.conninfo import conninfo_to_dict

from jobrunner import Jobs

where = conninfo_to_dict(os.environ["SITE_DSN"])
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": where["dbname"],
        "HOST": where["host"],
        "PORT": where["port"],
        "USER": where["user"],
        "OPTIONS": {"pool": True} if os.environ.get("SITE_POOL") else {},
    }
}
SECRET_KEY = "for tests"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
INSTALLED_APPS = ["jobrunner.django", "shop"]
BACKEND = "jobrunner.django.Backend"
TASKS = {
    "default": {"BACKEND": BACKEND, "QUEUES": ["default", "mail"]},
    "patient": {"BACKEND": BACKEND, "QUEUES": [], "OPTIONS": {"max_attempts": 3, "base_delay": "0.01s"}},
    "custom": {"BACKEND": "shop.backends.Custom", "OPTIONS": {"timeout": "1s"}},
    "hasty": {
        "BACKEND": BACKEND,
        "OPTIONS": {"timeout": "1s", "shared_limit": Jobs().limit("hasty_api", max_running=9)},
    },
}
