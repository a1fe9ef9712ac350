# ruff: noqa: PT009, PT027
import asyncio
import subprocess
import sys
from contextlib import suppress

from celery import chord
from django.db import connection, transaction
from django.test import SimpleTestCase, TestCase

from jobrunner.django import handlers
from jobrunner.testing import run_due
from store.tasks import total


class InTheTransactionOfATest(TestCase):
    def test_chord_runs_with_run_due(self):
        result = chord([total.s([1, 2]), total.s([3])], total.s()).delay()
        run_due(connection, handlers())
        self.assertEqual(result.get(), 6)


class WithARunner(SimpleTestCase):
    databases = frozenset({"default"})

    def test_tasks_join_the_transaction(self):
        with suppress(ZeroDivisionError), transaction.atomic():
            lost = total.delay([1])
            raise ZeroDivisionError
        with transaction.atomic():
            kept = (total.s([1, 2]) | total.si([4])).delay()
            self.assertRaisesRegex(RuntimeError, "commit before", kept.get)
        with transaction.atomic(), connection.cursor() as cursor:
            cursor.execute("set transaction isolation level repeatable read")
            self.assertRaisesRegex(RuntimeError, "isolation level", kept.get)

        async def view():
            return total.delay([5])

        from_view = asyncio.run(view())
        subprocess.run([sys.executable, sys.argv[0], "jobrunner", "--drain", "--processes", "1"], check=True)
        self.assertEqual((kept.get(), from_view.get()), (4, 5))
        self.assertRaisesRegex(RuntimeError, "rolled back", lost.get)
