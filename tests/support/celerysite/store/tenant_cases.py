"""The project's login is a producer, on a platform whose setting app.tenant_id holds a session's tenant."""

# ruff: noqa: PT009, PT027
import os
import subprocess
import sys
from contextlib import contextmanager, suppress

from celery import chord
from django.db import DataError, connection, transaction
from django.test import SimpleTestCase

from store.tasks import total

OURS, THEIRS = os.environ["SITE_TENANTS"].split()


@contextmanager
def acting_for(tenant):
    with transaction.atomic(), connection.cursor() as cursor:
        cursor.execute("select set_config('app.tenant_id', %s, true)", [tenant])
        yield cursor


def send(tenant, **options):
    return total.apply_async([[1, 2]], job_options={"tenant_id": tenant, **options})


class ActingForATenant(SimpleTestCase):
    databases = frozenset({"default"})

    def test_tasks_and_revocations_that_commit_at_once_keep_to_the_tenant(self):
        with acting_for(OURS):
            joined, revoked = send(OURS), send(OURS)
            summed = chord([total.s([n]).set(job_options={"tenant_id": OURS}) for n in (1, 3)], total.s()).delay()
        with suppress(ZeroDivisionError), acting_for(OURS):
            at_once = send(OURS, transactional=False)
            revoked.revoke()
            self.assertRaisesRegex(Exception, "tenant", send, THEIRS, transactional=False)
            raise ZeroDivisionError
        runner = {**os.environ, "SITE_DSN": os.environ["RUNNER_DSN"]}
        subprocess.run([sys.executable, sys.argv[0], "jobrunner", "--drain"], check=True, env=runner)
        self.assertRaisesRegex(RuntimeError, "does not act for its tenant", joined.get)
        with acting_for(THEIRS):
            self.assertEqual(at_once.state, "PENDING")
        with acting_for(OURS):
            self.assertEqual((joined.get(), at_once.get(), summed.get(), revoked.state), (3, 3, 4, "REVOKED"))

    def test_failed_transaction_can_send_a_task_without_a_tenant(self):
        with suppress(ZeroDivisionError), acting_for(OURS) as cursor:
            self.assertRaises(DataError, cursor.execute, "select 1 / 0")
            send(None, transactional=False)
            raise ZeroDivisionError
