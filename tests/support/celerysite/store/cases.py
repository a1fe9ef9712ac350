# ruff: noqa: PT009, PT027
import asyncio
import subprocess
import sys
from contextlib import suppress

import psycopg
from celery import Celery, chord
from celery.exceptions import TimeoutError
from django.db import connection, transaction
from django.test import SimpleTestCase, TestCase

from jobrunner.api.app import PROJECT_JOBS
from jobrunner.celery import attach
from jobrunner.django import handlers
from jobrunner.django.config import dsn
from jobrunner.errors import UsageError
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
            self.assertRaisesRegex(TimeoutError, "isolation level", kept.get, timeout=600)

        async def view():
            return total.delay([5])

        from_view = asyncio.run(view())
        subprocess.run([sys.executable, sys.argv[0], "jobrunner", "--drain", "--processes", "1"], check=True)
        self.assertEqual((kept.get(), from_view.get()), (4, 5))
        self.assertRaisesRegex(RuntimeError, "rolled back", lost.get)

    def test_sender_replaces_a_connection_that_was_cut(self):
        total.delay([1])
        with psycopg.connect(dsn(), autocommit=True) as other:
            other.execute("select pg_terminate_backend(%s, 9000)", [connection.connection.info.backend_pid])
        self.assertEqual(total.delay([1]).state, "PENDING")

    def test_revocation_survives_a_rollback(self):
        result = total.delay([1])
        with suppress(ZeroDivisionError), transaction.atomic():
            result.revoke(terminate=True)
            raise ZeroDivisionError
        self.assertEqual(result.state, "REVOKED")

    def test_second_application_is_refused_with_a_remedy_that_works(self):
        second = attach(Celery("second", set_as_current=False))
        try:
            self.assertRaisesRegex(UsageError, "keep one Celery object", handlers)
        finally:
            del PROJECT_JOBS[id(second)]
