from celery import shared_task
from django.db import connection


@shared_task
def total(numbers):
    with connection.cursor() as cursor:
        cursor.execute("select coalesce(sum(n), 0) from unnest(%s::int[]) n", [numbers])
        return cursor.fetchone()[0]
