"""The table. A scenario is run by a producer that imports no task, and names its tasks a, b and c."""

from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import UTC, datetime


@dataclass(frozen=True)
class Scenario:
    run: Callable
    outcomes: dict  # the state and result of each task
    on_celery: dict = field(default_factory=dict)  # the outcomes that the manual lists as different there
    is_ordered: bool = True  # False where two of Celery's processes send a task's signals at the same time
    is_killed: bool = False  # Celery then reports the failure twice, and the child may not live to send task_postrun
    stage: str = "first"


SCENARIOS = {}
# The scenarios of a stage run together. Once Celery has sent a child a signal, it takes its crash for a revocation.
STAGES = ("first", "rate", "signals", "state", "backlog", "lost retry", "lost chain", "last")
UNSENT = "PENDING None"
TIMEOUT_SECONDS = 90
PROCESSES = 3
BACKLOG = 120  # more than Celery's worker prefetches
LIMIT_SECONDS = 3  # in which a task gets from its start to its first statement, even on a busy machine


def scenario(on_celery=None, is_ordered=True, is_killed=False, stage="first", **outcomes):
    def add(run):
        SCENARIOS[run.__name__] = Scenario(run, outcomes, on_celery or {}, is_ordered, is_killed, stage)

    return add


# -- canvases


@scenario(a="SUCCESS 1", b="SUCCESS 1", c="SUCCESS 1")
def chain_and_callback(s):
    (s.a("echo", 1, link=s.c("echo")) | s.b("echo")).delay()


@scenario(a="FAILURE KeyError", b="FAILURE KeyError", c="SUCCESS 'told'")
def failed_chain(s):
    (s.a("fail", link_error=[s.alert, s.c("echo", "told", immutable=True)]) | s.b("echo")).delay()


@scenario(a="SUCCESS 1", b="SUCCESS 2", c="SUCCESS [1, 2]")
def chord(s):
    s.chord([s.a("echo", 1), s.b("echo", 2)], s.c("echo")).delay()


@scenario(a="SUCCESS 1", b="FAILURE KeyError", c="FAILURE ChordError")
def failed_chord(s):
    s.chord([s.a("echo", 1), s.b("fail")], s.c("echo", link_error=[s.alert])).delay()


@scenario(a="SUCCESS 1", b="SUCCESS 1", is_ordered=False)
def retry(s):
    (s.a("retry_once") | s.b("echo")).delay()


@scenario(a="SUCCESS 'replaced'", b="SUCCESS 'replaced'", is_ordered=False)
def replacement(s):
    (s.a("replace") | s.b("echo")).delay()


# -- what the producer does not know


# Alone: a job that a runner returns from behind a long task needs a new token, which here takes an hour.
@scenario(a="SUCCESS 'sent'", b=UNSENT, c=UNSENT, is_ordered=False, stage="rate")
def rate_limit_of_the_worker(s):
    s.a("limited", queue="mail").delay()
    s.wait_until_ready("a")
    s.b("limited", queue="mail").delay()
    s.c("limited", queue="mail").delay()


@scenario(a="SUCCESS 1", b=UNSENT)
def queues_that_only_calls_name(s):
    s.a("echo", 1, queue="named_by_the_worker").delay()
    s.b("echo", 2, queue="named_by_nobody_else").delay()


@scenario(a=UNSENT, b="SUCCESS 'celery'")
def routes_of_the_sender(s):
    s.a("routed_by_the_sender").delay()
    s.b("unserved", queue="celery").delay()


@scenario(a="FAILURE NotRegistered")
def unknown_task(s):
    s.a("absent").delay()


@scenario(a="SUCCESS 1", b="SUCCESS 2", c="REVOKED TaskRevokedError")
def odd_options(s):
    s.a("echo", 1, priority="5").delay()
    s.b("echo", 2, eta=datetime(1960, 1, 1, tzinfo=UTC)).delay()
    s.c("echo", 3, expires=datetime(2020, 1, 1, tzinfo=UTC)).delay()


# -- time limits


@scenario(a="SUCCESS 'tidy'")
def soft_limit(s):
    s.a("tidy", soft_time_limit=LIMIT_SECONDS).delay()


@scenario(a="FAILURE TimeLimitExceeded", b="FAILURE TimeLimitExceeded", is_killed=True)
def hard_limit(s):
    (s.a("tidy", time_limit=LIMIT_SECONDS, link_error=[s.alert]) | s.b("echo")).delay()


@scenario(a="FAILURE TimeLimitExceeded", b="FAILURE TimeLimitExceeded", is_killed=True)
def hard_limit_that_the_task_catches(s):
    (s.a("swallow", time_limit=LIMIT_SECONDS) | s.b("echo")).delay()


@scenario(a="FAILURE TimeLimitExceeded", is_killed=True)
def hard_limit_in_custom_call(s):
    s.a("locked", time_limit=LIMIT_SECONDS).delay()


# -- revocations


@scenario(a="REVOKED TaskRevokedError", b=UNSENT)
def revoked_before_it_is_sent(s):
    s.control.revoke(None)
    s.control.revoke(s.id("a"))
    s.wait_until_ready("a")
    (s.a("echo") | s.b("echo")).delay()
    s.wait_for("a", "revoked")


@scenario(a="SUCCESS 'finished'")
def revoked_while_it_runs(s):
    s.a("wait", s.id("go"), "on").delay()
    s.wait_for("a", "started")
    s.control.revoke(s.id("a"), reply=True, limit=1, timeout=TIMEOUT_SECONDS)
    assert s.state("a") == "PENDING"
    s.note("go", "on")


@scenario(a="REVOKED TaskRevokedError", b=UNSENT, is_ordered=False)
def terminated(s):
    (s.a("tidy") | s.b("echo")).delay()
    s.terminate("a", "SIGTERM")


@scenario(a="FAILURE SoftTimeLimitExceeded", is_ordered=False, stage="signals")
def terminated_as_by_a_soft_limit(s):
    s.a("tidy", True, True).delay()
    s.terminate("a", "SIGUSR1")


@scenario(a="FAILURE InterruptedError", is_ordered=False, stage="signals")
def terminated_with_a_signal_that_it_handles(s):
    s.a("interruptible").delay()
    s.terminate("a", "SIGINT")


@scenario(a="REVOKED TaskRevokedError", on_celery={"a": "SUCCESS 'tidy'"}, stage="signals")
def terminated_but_returning(s):
    s.a("tidy", True).delay()
    s.terminate("a", "SIGUSR1")


# -- state that outlives a task


@scenario(
    a="FAILURE TimeLimitExceeded", b="SUCCESS 'b'", c="SUCCESS 'c'", d="SUCCESS 'd'", is_killed=True, stage="state"
)
def socket_of_the_process_after_a_hard_limit(s):
    s.a("ask", "a", s.id("nobody"), time_limit=LIMIT_SECONDS).delay()
    s.wait_until_ready("a")
    for letter in "bcd":  # one for each process
        s.signature(letter, "ask", letter, s.id("all")).delay()
    for letter in "bcd":
        s.wait_for(letter, "asked")
    s.note("all", "may read")


@scenario(a="REVOKED TaskRevokedError", b="SUCCESS 'gone'", is_killed=True, stage="state")
def thread_of_a_terminated_task(s):
    s.a("join_thread").delay()
    s.wait_for("a", "started")
    s.control.revoke(s.id("a"), terminate=True, signal="SIGKILL")
    s.wait_for("a", "revoked")
    s.b("outlive_thread").delay()


# -- a backlog


@scenario(a="SUCCESS 'urgent'", b="SUCCESS 'finished'", stage="backlog")
def backlog_in_another_queue(s):
    """The end of the backlog occupies every process until `a` has run, so `a` must overtake it."""
    for number in range(BACKLOG):
        awaited = (s.id("all"), "sent") if number < BACKLOG - PROCESSES else (s.id("a"), "postrun")
        s.signature("b" if number == BACKLOG - 1 else number, "wait", *awaited, queue="mail").delay()
    s.a("echo", "urgent").delay()
    s.note("all", "sent")


# -- crashes


@scenario(a="FAILURE WorkerLostError", b="FAILURE WorkerLostError")
def crash(s):
    (s.a("crash", link_error=[s.alert]) | s.b("echo")).delay()


@scenario(a="SUCCESS 'second time'", b="SUCCESS 'second time'")
def crash_with_acks_late(s):
    (s.a("crash_once") | s.b("echo")).delay()


@scenario(a="FAILURE WorkerLostError", is_ordered=False)
def crash_after_retries(s):
    s.a("retry_then_crash", link_error=[s.alert]).delay()


@scenario(a="SUCCESS 'second time'", is_ordered=False)
def crash_after_retries_with_acks_late(s):
    s.a("retry_then_crash_once").delay()


@scenario(a="SUCCESS 'stored'", b="SUCCESS 'stored'")
def crash_after_the_result(s):
    (s.a("crash_after_success", link_error=[s.alert]) | s.b("echo")).delay()


@scenario(a="FAILURE WorkerLostError")
def exit_of_the_task(s):
    s.a("leave").delay()


# -- the database commits, but its answer is lost. Celery, which has none, shows what must happen.


@scenario(a="SUCCESS 1", stage="lost retry", is_ordered=False)
def lost_answer_to_a_retry(s):
    with s.losing_an_answer(after="enqueue_celery_task"):
        s.a("retry_once", kwargs={"priority": 3}).delay()


@scenario(a="SUCCESS 1", b="SUCCESS 1", stage="lost chain")
def lost_answer_to_a_chain(s):
    with s.losing_an_answer(after="put_value"):
        (s.a("echo", 1) | s.b("echo")).delay()


# -- the end


@scenario(a="SUCCESS 'finished'", stage="last")
def shutdown(s):
    s.a("wait", "worker", "worker_shutting_down").delay()
    s.wait_for("a", "started")
    s.stop_worker()
