"""A workflow behaves as if it had run once: generated handlers in a runner, against a straight run."""

from __future__ import annotations

import random
from collections import Counter

import pytest

from factories.jobs import age, call, job, make_kind, recover, rows, value, violations
from generated_workflows import EDITS, Generator, StraightRun, World, handler_of, source_of
from jobrunner import Jobs, PermanentError
from runnerkit import eventually, serving

pytestmark = pytest.mark.any_version

BUSY = """
    select count(*) from mdm.aa_job j
    where j.completed_at is null
      and not exists (
        select from mdm.aa_job_wait w where w.job_id = j.id and w.state = 'open' and w.name = 'gate' and %s)"""


class Programs:
    """Runs programs side by side in one runner. Those with odd numbers are async."""

    def __init__(self, conn, connect, trouble_rate):
        self.conn, self.crashing = conn, connect()
        self.trouble_rate = trouble_rate
        self.troubles = Counter()
        self.visits = Counter()
        self.programs, self.handlers, self.worlds, self.job_ids = {}, {}, {}, {}
        self.jobs = Jobs()

        @self.jobs.handler
        def child(number: int, name: str, fails: bool = False):
            return self.worlds[number].run_child(name, fails)

        def run(job, ctx, number):
            def trouble(place, unsaved):
                self.cause_trouble(job, (number, place), unsaved)

            return self.handlers[number](ctx, self.worlds[number], lambda *each: child.new(number, *each), trouble)

        async def run_async(job, ctx, number):
            return await run(job, ctx, number)

        self.kinds = [self.jobs.handler(run), self.jobs.handler(run_async)]
        make_kind(conn, "child", max_attempts=1)
        for kind in self.kinds:
            make_kind(conn, kind.job_kind, max_attempts=30, base_delay="0.001 seconds", max_delay="0.001 seconds")

    def cause_trouble(self, job, place, unsaved):
        """A job dies only where it has not been before: a replay repeats a failed wait that nothing has acted on."""
        self.visits[place] += 1
        chance = random.Random(f"{place} {self.visits[place]}")
        if unsaved or self.visits[place] > 2 or chance.random() >= self.trouble_rate:
            return
        trouble = chance.choice(["error", "crash", "death"] if self.visits[place] == 1 else ["error", "crash"])
        self.troubles[trouble] += 1
        if trouble == "crash":  # the job is recovered, and the run can report nothing
            age(self.crashing, job.id)
            recover(self.crashing)
            self.crashing.execute("update mdm.aa_job set run_alone = false where id = %s", [job.id])
        raise (PermanentError if trouble == "death" else RuntimeError)("trouble")

    def deploy(self, number, program):
        self.programs[number], self.handlers[number] = program, handler_of(program, is_async=number % 2)

    def start(self, number, program):
        self.deploy(number, program)
        self.worlds[number] = World(number)
        self.job_ids[number] = self.kinds[number % 2].enqueue(self.conn, number)
        self.jobs.signal(self.conn, "sent", "sent", to=self.job_ids[number])

    def settle(self, *, at_gate=False):
        def is_settled():
            is_idle = not value(self.conn, BUSY, at_gate)
            dead = rows(self.conn, "select id from mdm.aa_job where status = 'dlq' and last_error ~ ': trouble$'")
            for each in dead:
                call(self.conn, "replay_job", job_id=each["id"])
            return is_idle and not dead

        eventually(is_settled, every=0.05)

    def effects(self, number):
        world = self.worlds[number]
        writes = self.conn.execute("select label, value from effect where program = %s order by id", [number])
        return {"steps": list(world.steps), "children": sorted(world.children), "writes": writes.fetchall()}

    def assert_straight(self, number, *, is_edited=False):
        """After an edit, new work may come later than in a straight run, and removed work has been done."""
        straight = StraightRun(self.programs[number], number)
        status = self.jobs.status(self.conn, self.job_ids[number])
        effects = self.effects(number)
        expected = {"steps": straight.world.steps, "children": sorted(straight.world.children)}
        if is_edited:
            effects["steps"].sort()
            expected["steps"].sort()
            expected["children"] = sorted({*expected["children"], *effects["children"]})
        told = f"seed {number}: {status.last_error}\n{source_of(self.programs[number], number % 2)}"
        assert (status.result, effects) == (straight.result, {**expected, "writes": straight.writes}), told


@pytest.fixture
def programs(conn, connect):
    conn.execute("create table effect (id serial, program int, label text, value text)")
    yield lambda trouble_rate: Programs(conn, connect, trouble_rate)
    conn.execute("drop table effect")


def seeds(count):
    return range(count, 2 * count)


@pytest.mark.parametrize("count", [pytest.param(12, marks=pytest.mark.smoke), pytest.param(80, marks=pytest.mark.slow)])
def test_effects_equal_those_of_one_straight_run(conn, dsn, programs, count):
    run = programs(0.15)
    for seed in seeds(count):
        run.start(seed, Generator(seed).program(5))
    with serving(dsn, dict(run.jobs), concurrency=8):
        run.settle()
    for seed in seeds(count):
        run.assert_straight(seed)
    assert (set(run.troubles), violations(conn)) == ({"error", "crash", "death"}, {})


@pytest.mark.parametrize("rounds", [pytest.param(1, marks=pytest.mark.smoke), pytest.param(8, marks=pytest.mark.slow)])
def test_edit_is_harmless_or_stops_the_run_until_it_is_undone(conn, dsn, programs, rounds):
    run = programs(0)
    generators = {seed: Generator(seed) for seed in seeds(rounds * len(EDITS))}
    originals = {seed: generator.gated_program() for seed, generator in generators.items()}
    for seed, program in originals.items():
        run.start(seed, program)
    with serving(dsn, dict(run.jobs), concurrency=8):
        run.settle(at_gate=True)
        before = {seed: run.effects(seed) for seed in originals}
        errors = {}
        for seed, program in originals.items():
            edited, errors[seed] = EDITS[seed % len(EDITS)](generators[seed], program)
            run.deploy(seed, edited)
            run.jobs.signal(conn, "gate", "gate", to=run.job_ids[seed])
        run.settle()
        for seed, error in errors.items():
            if error is not None:
                stopped = job(conn, run.job_ids[seed])
                told = f"seed {seed}: {stopped['last_error']}\n{source_of(run.programs[seed])}"
                assert (stopped["status"], run.effects(seed)) == ("dlq", before[seed]), told
                assert error in stopped["last_error"], told
                run.deploy(seed, originals[seed])
                call(conn, "replay_job", job_id=stopped["id"])
        run.settle()
    for seed, error in errors.items():
        run.assert_straight(seed, is_edited=error is None)
