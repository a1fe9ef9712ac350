"""django-import-export loads a CSV file into the table article, and writes only the rows that differ: rows FILE."""

import json
import os
import sys
from functools import partial
from pathlib import Path
from typing import Any, Final

import django
import tablib  # type: ignore[import-not-found]
from django.conf import settings
from django.db import connection, models
from psycopg.conninfo import conninfo_to_dict
lazy from import_export import instance_loaders, resources  # type: ignore[import-untyped]

FIELDS: Final[frozendict[str, Any]] = frozendict(
    text=partial(models.TextField, blank=True),
    decimal=partial(models.DecimalField, max_digits=12, decimal_places=2, null=True),
    integer=partial(models.IntegerField, null=True),
    boolean=partial(models.BooleanField, null=True),
    date=partial(models.DateField, null=True),
    timestamp=partial(models.DateTimeField, null=True),
)


def set_up_django() -> None:
    parts = conninfo_to_dict(os.environ["BENCH_DSN"])
    names = {"NAME": "dbname", "HOST": "host", "PORT": "port", "USER": "user"}
    database = {"ENGINE": "django.db.backends.postgresql", **{key: parts[name] for key, name in names.items()}}
    settings.configure(USE_TZ=False, INSTALLED_APPS=["django.contrib.contenttypes"], DATABASES={"default": database})
    django.setup()


def create_model() -> Any:
    """Return the model of the file's columns. The first load also creates its table."""
    fields = {name: FIELDS[kind]() for name, kind in json.loads(os.environ["BENCH_COLUMNS"]).items()}
    fields["number"] = models.TextField(unique=True)
    # django-import-export needs the model in an installed app, and any will do.
    meta = type("Meta", (), {"app_label": "contenttypes", "db_table": '"shop"."article"'})
    model = type("Article", (models.Model,), {**fields, "__module__": __name__, "Meta": meta})
    with connection.cursor() as cursor:
        cursor.execute("select from pg_namespace where nspname = 'shop'")
        if not cursor.rowcount:
            cursor.execute("create schema shop")
            with connection.schema_editor() as editor:
                editor.create_model(model)
    return model


def main(path: Path) -> None:
    set_up_django()
    options = {
        "import_id_fields": ["number"],
        "exclude": ["id"],
        "skip_unchanged": True,
        "use_bulk": True,
        "skip_html_diff": True,
        "instance_loader_class": instance_loaders.CachedInstanceLoader,
        "widgets": {"edited_at": {"format": "%Y-%m-%dT%H:%M:%S"}},
    }
    resource = resources.modelresource_factory(create_model(), meta_options=options)()
    resource.import_data(tablib.Dataset().load(path.read_text(), "csv"), raise_errors=True, use_transactions=True)


if __name__ == "__main__":
    main(Path(sys.argv[2]))
