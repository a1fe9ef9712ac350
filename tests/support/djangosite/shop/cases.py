"""Run by `manage.py test`, on the test database that Django creates."""

# ruff: noqa: PT027

import copy
import json
from contextlib import suppress
from datetime import datetime, timedelta
from decimal import Decimal
from unittest.mock import patch

from asgiref.sync import async_to_sync
from django.core.exceptions import ImproperlyConfigured
from django.core.management import CommandError, call_command
from django.db import DataError, connection, transaction
from django.test import TestCase, TransactionTestCase, override_settings
from django.utils import timezone

from jobrunner import Cancelled, Jobs, Signal
from jobrunner.client.default import awaited
from jobrunner.django import Backend, handlers
from jobrunner.errors import UsageError
from jobrunner.testing import clear, enqueued, run_due

from . import tasks
from .jobs import count_orders, jobs, place_order
from .models import Order
from .tasks import api

rival = Jobs().handler("place_order")(lambda: None)


def drain(*options):
    call_command("jobrunner", "--drain", "--concurrency", "1", *options)


def items():
    return list(Order.objects.order_by("id").values_list("item", flat=True))


class Workflows:
    def start(self, workflow):
        self.enterContext(patch.dict(jobs._kinds))
        connection.cursor().execute("select mdm.set_job_kind('workflow')")
        self.addCleanup(lambda: connection.cursor().execute("delete from mdm.aa_job_kind where job_kind = 'workflow'"))
        self.addCleanup(clear, connection)
        self.job_id = jobs.handler(workflow).enqueue()
        self.run_jobs()
        return jobs.status(self.job_id)

    def go_on(self, function):
        connection.cursor().execute(f"select mdm.{function}(%s)", [self.job_id])
        self.run_jobs()
        return jobs.status(self.job_id)

    def test_wait_that_would_roll_back_the_rows_of_a_step_is_refused(self):
        is_repaired = []

        def workflow(ctx):
            with transaction.atomic():
                ctx.step("committed", lambda: Order.objects.create(item="tea").item)
            with transaction.atomic():
                ctx.step("read", Order.objects.count)
                ctx.sleep("harmless", 0)
            with transaction.atomic():
                ctx.step("order", lambda: Order.objects.create(item="milk").item)
                if not is_repaired:
                    ctx.sleep("embargo", 0)
            ctx.sleep("embargo", 0)

        stopped = self.start(workflow)
        assert (
            "'order' wrote or locked rows inside atomic() or an open session, and wait 'embargo'" in stopped.last_error
        )
        is_repaired.append(True)
        assert (self.go_on("replay_job").status, items()) == ("done", ["tea", "milk"])

    def test_retry_stops_at_steps_whose_rows_were_rolled_back_and_the_replay_repeats_them(self):
        charges, failures = [], [OSError()]

        def pay(item):
            charges.append(item)
            Order.objects.create(item=item)

        def workflow(ctx):
            with transaction.atomic():
                ctx.step("debit", lambda: pay("debit"))
                ctx.step("fee", lambda: pay("fee"))
                if failures:
                    raise failures.pop()
                ctx.step("credit", lambda: pay("credit"))

        self.start(workflow)
        stopped = self.go_on("run_job_now")
        assert (stopped.status, items(), charges) == ("dlq", [], ["debit", "fee"])
        assert stopped.last_error.startswith("Contradiction: step 'debit' wrote or locked rows inside atomic()")
        assert "A replay runs 'debit', 'fee' again" in stopped.last_error
        assert (self.go_on("replay_job").status, items()) == ("done", ["debit", "fee", "credit"])

    def test_wait_stops_after_a_savepoint_has_rolled_back_the_rows_of_a_step(self):
        def workflow(ctx):
            with transaction.atomic():
                ctx.step("kept", lambda: Order.objects.create(item="tea").item)
                with transaction.atomic():
                    ctx.step("lost", lambda: Order.objects.create(item="milk").item)
                    transaction.set_rollback(True)
            ctx.sleep("embargo", 0)

        assert "A replay runs 'lost' again" in self.start(workflow).last_error
        assert items() == ["tea"]

    def test_retry_stops_at_steps_whose_job_or_callback_was_rolled_back(self):
        def workflow(ctx):
            with transaction.atomic():
                Order.objects.create(item="tea")
                ctx.step("status", lambda: jobs.status(0))
                ctx.step("job", count_orders.enqueue)
                ctx.step("callback", lambda: transaction.on_commit(lambda: None))
                raise OSError

        self.start(workflow)
        assert "A replay runs 'job', 'callback' again" in self.go_on("run_job_now").last_error

    def test_step_after_a_failed_query_keeps_its_error(self):
        def workflow(ctx):
            with transaction.atomic():
                try:
                    connection.cursor().execute("select 1 / 0")
                except DataError:
                    ctx.step("alert", lambda: None)
                    raise

        assert "division by zero" in self.start(workflow).last_error

    def test_handler_that_deals_with_the_rollback_and_returns_is_done(self):
        def workflow(ctx):
            with transaction.atomic():
                ctx.step("order", lambda: Order.objects.create(item="tea").item)
                transaction.set_rollback(True)
            return "declined"

        assert (self.start(workflow).result, items()) == ("declined", [])

    def test_retry_skips_steps_that_have_committed_or_only_read(self):
        def workflow(job, ctx):
            with suppress(ZeroDivisionError), transaction.atomic():
                transaction.on_commit(lambda: 1 / 0)
                ctx.step("order", lambda: Order.objects.create(item="tea").item)
            with transaction.atomic():
                count = ctx.step("count", Order.objects.count)
                return count / (job.attempts - 1)

        self.start(workflow)
        assert (self.go_on("run_job_now").result, items()) == (1, ["tea"])


class Tasks:
    def test_return_value_that_was_not_stored_raises(self):
        large = tasks.export.enqueue(1_100_000)
        nothing = tasks.export.enqueue(0)
        self.run_jobs()
        large.refresh()
        for result in (large, copy.deepcopy(large), tasks.export.get_result(large.id)):
            assert (result.status, result.errors) == ("SUCCESSFUL", [])
            with self.assertRaisesRegex(ValueError, "was not stored: the result has 1100002 bytes"):
                _ = result.return_value
        assert tasks.export.get_result(nothing.id).return_value is None

    def test_task_runs_through_the_methods_of_its_class(self):
        results = [task.enqueue(0, schema="north") for task in (tasks.echo, tasks.nap, tasks.doze)]
        self.run_jobs()
        for result in results:
            result.refresh()
        assert [result.return_value for result in results] == [["north", 0], ["north", "rested"], ["NORTH", "rested"]]


class InOneTransaction(Workflows, Tasks, TestCase):
    def setUp(self):
        clear(connection)

    def run_jobs(self):
        run_due(connection, handlers(), raise_errors=False)

    def test_enqueue_joins_the_open_transaction(self):
        with transaction.atomic():
            place_order.enqueue(item="tea")
            result = tasks.order.enqueue("milk")
            assert enqueued(connection, place_order) == [{"item": "tea"}]
            transaction.set_rollback(True)
        assert enqueued(connection, place_order) == []
        with self.assertRaises(api.exceptions.TaskResultDoesNotExist):
            result.refresh()

    def test_eager_setting_runs_jobs_and_tasks_at_once(self):
        with override_settings(JOBRUNNER={"EAGER": True}):
            place_order.options(at=60).enqueue(item="tea")
            result = tasks.order.enqueue("milk")
            job_id = async_to_sync(count_orders.aenqueue)()
        place_order.enqueue(item="too late")
        result.refresh()
        assert (items(), result.status, jobs.status(job_id).result) == (["tea", "milk"], "SUCCESSFUL", 2)

    def test_run_due_runs_jobs_and_tasks(self):
        async_to_sync(place_order.aenqueue)("tea")
        counted = count_orders.enqueue()
        good = tasks.count.enqueue()
        bad = tasks.parse.enqueue("{")
        run_due(connection, handlers(), raise_errors=False)
        assert jobs.status(counted).result == tasks.count.get_result(good.id).return_value == 1
        assert tasks.parse.get_result(bad.id).errors[0].exception_class is json.JSONDecodeError

    async def test_async_api(self):
        result = await tasks.order.using(priority=7, queue_name="mail").aenqueue("tea", copies=2)
        again = await tasks.order.aget_result(result.id)
        assert isinstance(again, api.TaskResult)
        assert again == result
        assert (again.task, again.args, again.kwargs) == (result.task, ["tea"], {"copies": 2})
        assert (again.status, again.attempts, again.started_at) == (api.TaskResultStatus.READY, 0, None)

    def test_direct_workflow_mixes_plain_and_async_handlers_in_the_tests_transaction(self):
        direct = Jobs()

        @direct.handler
        def place(ctx):
            Order.objects.create(item="tea")
            return ctx.wait("count", count_orders.new())

        @direct.handler
        async def parent(ctx):
            return [await ctx.wait("place", place.new()), await ctx.wait("review", Signal("review"))]

        direct.signal(connection, "review", Decimal("9.90"))
        assert async_to_sync(awaited)(parent.run()) == [1, Decimal("9.90")]
        assert (place.run(), items()) == (2, ["tea", "tea"])

    def test_only_tasks_have_results(self):
        for result_id in ("0", "seven", "9" * 30, str(place_order.enqueue("tea"))):
            with self.assertRaises(api.exceptions.TaskResultDoesNotExist):
                api.default_task_backend.get_result(result_id)

    def test_task_that_could_not_run_is_refused(self):
        with self.assertRaisesRegex(TypeError, "shop.tasks.order: .*colour"):
            tasks.order.enqueue("tea", colour="green")
        with self.assertRaises(TypeError):
            tasks.order.enqueue(object())
        with self.assertRaisesRegex(api.exceptions.TaskException, "it is not a task"):
            api.task(tasks.plain).enqueue()
        with self.assertRaisesRegex(api.exceptions.TaskException, "not valid for backend"):
            tasks.order.using(queue_name="absent")

    def test_unknown_task_or_argument_waits_for_a_newer_runner(self):
        names = ("plain", "added_later", "order")
        payloads = [{"django_task": f"shop.tasks.{name}"} for name in names]
        ids = jobs.enqueue_many([{"job_kind": "django.default", "payload": payload} for payload in payloads])
        assert len(run_due(connection, handlers(), raise_errors=False)) == 3
        assert ([jobs.status(job_id).status for job_id in ids], items()) == (["pending"] * 3, [])

    def test_cancelled_task_has_failed(self):
        result = tasks.order.enqueue("tea")
        assert jobs.cancel(result.id)
        result.refresh()
        assert (result.status, result.errors[0].exception_class) == ("FAILED", Cancelled)

    @override_settings(USE_TZ=False, TIME_ZONE="Asia/Tokyo")
    def test_naive_times_are_local(self):
        result = tasks.order.using(run_after=datetime(2100, 1, 1, 9)).enqueue("tea")
        assert tasks.order.get_result(result.id) == result
        assert timezone.is_naive(result.enqueued_at)
        assert jobs.status(result.id).available_at == datetime.fromisoformat("2100-01-01T00:00Z")

    def test_wrong_settings_are_explained(self):
        with override_settings(JOBRUNNER={"DB": "x"}), self.assertRaisesRegex(CommandError, "unknown key 'DB'"):
            call_command("check")
        with override_settings(JOBRUNNER={"MODULES": [__name__]}), self.assertRaisesRegex(UsageError, "in both"):
            handlers()
        with self.assertRaisesRegex(ImproperlyConfigured, "retries is unknown"):
            Backend("other", {"OPTIONS": {"retries": 3}})
        with self.assertRaisesRegex(ImproperlyConfigured, "django.other:default: burst has no effect"):
            Backend("other", {"OPTIONS": {"burst": 3}})


class WithARunner(Workflows, Tasks, TransactionTestCase):
    def setUp(self):
        clear(connection)
        self.signals = []
        for name in ("task_enqueued", "task_started", "task_finished"):
            signal = getattr(api.signals, name)
            signal.connect(self.receive, sender=Backend)
            self.addCleanup(signal.disconnect, self.receive, sender=Backend)

    def run_jobs(self):
        drain()

    def receive(self, task_result, **details):
        self.signals.append(task_result.status)

    def test_commit_of_a_step_counts_although_the_jobs_own_transaction_rolls_back(self):
        def workflow(job, ctx):
            with transaction.atomic():
                ctx.step("order", lambda: Order.objects.create(item="tea").item)
                ctx.connection().execute("select 1")
            return 1 / (job.attempts - 1)

        self.start(workflow)
        assert (self.go_on("run_job_now").result, items()) == (1, ["tea"])

    def test_retry_skips_steps_whose_statements_have_changed_nothing(self):
        def workflow(job, ctx):
            with transaction.atomic():
                ctx.step("report", lambda: len(Order.objects.raw("with o as (table shop_order) table o")))
                ctx.step("rename", lambda: Order.objects.update(item="tea"))
                return 1 / (job.attempts - 1)

        self.start(workflow)
        assert self.go_on("run_job_now").result == 1

    def test_step_commits_together_with_the_job(self):
        def workflow(ctx):
            with transaction.atomic():
                ctx.finish(connection, ctx.step("order", lambda: Order.objects.create(item="tea").item))

        with self.assertNoLogs("django.db.backends.base", "ERROR"):
            assert (self.start(workflow).result, items()) == ("tea", ["tea"])
        with connection.cursor() as cursor:
            cursor.execute("select detail from mdm.job_timeline(%s) where event = 'step'", [self.job_id])
            assert cursor.fetchall() == [("order",)]

    def test_result_is_pending_after_an_atomic_handler_only_if_it_returns_one(self):
        pending = []

        def finish(job, ctx):
            def note():
                with connection.cursor() as cursor:
                    pending.append(cursor.execute("select mdm.is_result_pending(%s)", [job.id]).fetchone()[0])

            transaction.on_commit(note)
            ctx.finish(connection)

        def workflow(job, ctx):
            finish(job, ctx)
            return 7

        assert self.start(transaction.atomic(workflow)).result == 7
        finish.__name__ = finish.__qualname__ = "workflow"
        del jobs._kinds["workflow"]
        assert self.start(transaction.atomic(finish)).status == "done"
        assert pending == [True, False]

    def test_success(self):
        result = tasks.order.enqueue("tea", copies=2)
        drain()
        result.refresh()
        assert (result.return_value, result.errors, result.attempts) == (["tea", 2], [], 1)
        assert result.enqueued_at <= result.started_at == result.last_attempted_at <= result.finished_at
        assert self.signals == ["READY", "RUNNING", "SUCCESSFUL"]
        assert int(result.id) in tasks.wrapped

    def test_async_task_of_a_custom_class_is_cancelled_at_its_timeout(self):
        results = [task.enqueue(3600, schema="north") for task in (tasks.nap, tasks.doze)]
        call_command("jobrunner", "--drain")
        for result in results:
            result.refresh()
            assert (result.status, result.errors[0].exception_class) == ("FAILED", TimeoutError)
        assert len(tasks.woken) == 2

    def test_rate_limited_task_has_not_failed(self):
        result = tasks.refused.enqueue()
        drain("--fail-on-dead")
        result.refresh()
        assert (result.status, result.errors) == ("READY", [])
        with connection.cursor() as cursor:
            cursor.execute("select reason from mdm.v_job_cool_down")
            assert cursor.fetchall() == [("429",)]

    def test_failure_is_not_retried(self):
        result = tasks.parse.enqueue("{")
        with self.assertRaises(CommandError):
            drain("--fail-on-dead")
        result.refresh()
        [error] = result.errors
        assert (result.status, error.exception_class) == ("FAILED", json.JSONDecodeError)
        assert "return json.loads(text)" in error.traceback
        assert self.signals == ["READY", "RUNNING", "FAILED"]

    def test_failure_shows_no_redacted_argument(self):
        set_keys = "select mdm.set_job_kind('django.default', jsonb_build_object('redact', %s::text[]))"
        connection.cursor().execute(set_keys, ["{token}"])
        self.addCleanup(lambda: connection.cursor().execute(set_keys, ["{}"]))
        result = tasks.log_in.enqueue(token="s3cret")
        with self.assertLogs(api.__name__) as captured:
            drain()
        result.refresh()
        for text in (captured.output[-1], result.errors[0].traceback):
            assert "s3cret" not in text
            assert "ValueError: refused [redacted]" in text

    def test_task_gets_no_broken_connection_from_the_pool(self):
        tasks.order.enqueue("tea")
        tasks.count.enqueue()
        connection.cursor().execute(
            "select pg_terminate_backend(pid, 10000) from pg_stat_activity"
            " where datname = current_database() and backend_type = 'client backend' and pid <> pg_backend_pid()"
        )
        drain("--fail-on-dead")
        assert items() == ["tea"]

    def test_every_attempt_is_kept(self):
        result = tasks.third_time_lucky.enqueue()
        call_command("jobrunner", "--drain-all")
        result.refresh()
        assert (result.return_value, result.attempts) == (2, 3)
        assert [error.exception_class for error in result.errors] == [KeyError, OSError]
        assert result.started_at < result.last_attempted_at
        assert self.signals == ["READY", *["RUNNING"] * 3, "SUCCESSFUL"]

    def test_priority_run_after_and_queues(self):
        tasks.order.using(priority=-100).enqueue("low")
        place_order.enqueue("normal")
        tasks.order.using(priority=100).enqueue("high")
        tasks.order.using(run_after=timezone.now() + timedelta(days=1)).enqueue("tomorrow")
        tasks.order.using(queue_name="mail").enqueue("mail")
        drain("--queues", "default")
        assert items() == ["high", "normal", "low"]
        drain("--kinds", "django.*", "--except-kinds", "*.default")
        assert items()[3:] == ["mail"]

    def test_async_code_uses_the_orm_and_is_cancelled_at_its_timeout(self):
        Order.objects.create(item="tea")
        job_id = count_orders.enqueue()
        slow = tasks.count.using(backend="hasty").enqueue(3600)
        quick = tasks.count.enqueue()
        drain()
        assert jobs.status(job_id).result == tasks.count.get_result(quick.id).return_value == 1
        slow.refresh()
        assert (slow.status, slow.errors[0].exception_class) == ("FAILED", TimeoutError)
