"""A repeated step name stops the job for a repair before the function runs, unless its earlier call has failed."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial

import pytest

from factories.jobs import call, make_kind
from jobrunner import DeadJob, Jobs, testing
from jobrunner.errors import Contradiction
from runnerkit import drain

CUSTOMERS = ["ada", "bob", "eve"]
STOPPED = "Contradiction: step 'invoice' is used twice"


class Shop:
    """Runs one job, and collects its invoices and reactions."""

    def __init__(self, conn, dsn, executor):
        self.conn, self.dsn, self.executor = conn, dsn, executor
        self.jobs, self.sent, self.undone = Jobs(), [], []
        self.is_repaired = False

    def invoice(self, ctx, customer):
        name = f"invoice-{customer}" if self.is_repaired and customer != CUSTOMERS[0] else "invoice"
        return ctx.step(name, partial(self.sent.append, customer))

    def start(self, handler):
        kind = self.jobs.handler("bill")(handler)

        @kind.on_death
        def undo(dead: DeadJob):
            self.undone.append(dead.cause)

        make_kind(self.conn, "bill", on_death=make_kind(self.conn, "undo"))
        self.job_id = kind.enqueue(self.conn)
        return self.run()

    def run(self):
        if self.executor == "runner":
            drain(self.dsn, self.jobs)
        else:
            with self.conn.transaction():
                testing.run_due(self.conn, self.jobs, raise_errors=False, delayed=True)
        return self.jobs.status(self.conn, self.job_id)

    def assert_repair_sends_each_invoice_once(self, stopped):
        assert stopped.status == "dlq"
        assert stopped.last_error.startswith(STOPPED)
        assert self.sent in ([], ["ada"])
        self.is_repaired = True
        call(self.conn, "replay_job", job_id=self.job_id)
        assert self.run().status == "done"
        assert sorted(self.sent) == CUSTOMERS
        assert self.undone == []


@pytest.fixture(params=["runner", "run_due"])
def shop(conn, dsn, request):
    return Shop(conn, dsn, request.param)


def fail():
    raise OSError("no network")


@pytest.mark.parametrize("between", ["nothing", "failing step", "wait"])
def test_loop_stops_even_if_the_handler_catches_the_error(shop, between):
    def bill(ctx):
        for customer in CUSTOMERS:
            with suppress(Exception):
                shop.invoice(ctx, customer)
                if between == "failing step":
                    ctx.step("sms", fail)
                elif between == "wait":
                    ctx.sleep(f"after {customer}", 0)

    shop.assert_repair_sends_each_invoice_once(shop.start(bill))


def test_steps_of_one_name_under_gather_stop_before_the_second_runs(shop):
    async def bill(ctx):
        await asyncio.gather(*(shop.invoice(ctx, customer) for customer in CUSTOMERS))

    shop.assert_repair_sends_each_invoice_once(shop.start(bill))


def test_step_inside_other_steps_may_not_repeat_either_even_in_a_replay(shop):
    def bill(ctx):
        for customer in CUSTOMERS:
            ctx.step(customer, partial(shop.invoice, ctx, customer))

    assert shop.start(bill).last_error.startswith(STOPPED)
    call(shop.conn, "replay_job", job_id=shop.job_id)
    shop.assert_repair_sends_each_invoice_once(shop.run())


def test_step_inside_other_steps_may_not_repeat_after_a_wait(shop):
    async def bill(ctx):
        async def serve(customer):
            await shop.invoice(ctx, customer)

        for customer in CUSTOMERS:
            await ctx.step(customer, partial(serve, customer))
            await ctx.sleep(f"after {customer}", 0)

    shop.assert_repair_sends_each_invoice_once(shop.start(bill))


def test_handler_that_runs_inside_a_step_has_its_own_names(shop):
    @Jobs().handler
    def bill_ada(ctx):
        shop.invoice(ctx, "ada")

    def bill(ctx):
        ctx.step("ada", bill_ada.run)
        ctx.sleep("embargo", 0)
        shop.invoice(ctx, "bob")

    assert (shop.start(bill).status, shop.sent) == ("done", ["ada", "bob"])


def test_name_is_refused_while_its_call_runs_in_another_thread(shop):
    has_begun, was_refused = threading.Event(), threading.Event()

    def send_slowly():
        has_begun.set()
        was_refused.wait(60)
        shop.sent.append("ada")

    def bill(ctx):
        with ThreadPoolExecutor() as pool:
            pool.submit(ctx.step, "invoice", send_slowly)
            has_begun.wait(60)
            try:
                shop.invoice(ctx, "bob")
            finally:
                was_refused.set()

    assert shop.start(bill).last_error.startswith(STOPPED)
    assert shop.sent == ["ada"]


def test_name_whose_call_has_failed_may_repeat_also_after_a_wait(shop):
    tries = []

    def charge():
        tries.append(1)
        return "paid" if len(tries) == 3 else fail()

    def bill(ctx):
        for _ in range(5):
            with suppress(OSError):
                receipt = ctx.step("charge", charge)
                break
        ctx.sleep("embargo", 0)
        return receipt

    assert shop.start(bill).result == "paid"
    assert len(tries) == 3


def test_direct_call_that_reads_a_value_again_is_told_to_keep_it():
    @Jobs().handler
    def quote(ctx):
        return [ctx.step("rate", lambda: 2) * amount for amount in (1, 2)]

    with pytest.raises(Contradiction, match="call it once and keep the value"):
        quote.run()
