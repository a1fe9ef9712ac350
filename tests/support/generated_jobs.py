"""Serves generated workflows as jobs. As a program, it takes turns at that with processes of other hash seeds."""

import pickle
import sys

import psycopg

from generated_workflows import handler_of, name_of_child
from jobrunner import Jobs, WaitFailed
from jobrunner.testing import run_due


class Deployment:
    """The kinds that run programs. Those with odd numbers are async."""

    def __init__(self, trouble=lambda job, place, unsaved: None):
        self.programs, self.handlers, self.worlds = {}, {}, {}
        self.jobs = Jobs()

        @self.jobs.handler
        def child(job, number: int, name: str, fails: bool = False, note: dict | None = None):
            return self.worlds[number].run_child(name_of_child(name, note, (job.context or {}).get("part")), fails)

        def call(job, ctx, number, stage):
            def new(name, fails=False, note=None, option=None):
                kind = child.options(context={"part": option}) if option else child
                return kind.new(number, name, fails, note)

            def cause_trouble(place, unsaved):
                trouble(job, (number, stage, place), unsaved)

            return self.handlers[number](ctx, self.worlds[number], new, cause_trouble)

        def end(ctx, number, stages, results):
            if len(results) == stages:
                return results
            return ctx.continue_with(self.kinds[number % 2].new(number, stages, results))

        def run(job, ctx, number: int, stages: int, results: list):
            return end(ctx, number, stages, [*results, call(job, ctx, number, len(results))])

        async def run_async(job, ctx, number: int, stages: int, results: list):
            return end(ctx, number, stages, [*results, await call(job, ctx, number, len(results))])

        @self.jobs.handler
        def parent(ctx, number: int, stages: int):
            try:
                return ctx.wait("program", self.job_of(number).new(number, stages, []))
            except WaitFailed as error:
                return f"undone: {error}"

        self.parent = parent
        self.kinds = [self.jobs.handler(run), self.jobs.handler(run_async)]

    def job_of(self, number):
        """The key lets a test enqueue the job, and so send it signals, before its parent waits for it."""
        return self.kinds[number % 2].options(key=str(number))

    def deploy(self, number, program):
        self.programs[number], self.handlers[number] = program, handler_of(program, is_async=number % 2)


def take_turns(dsn):
    """Read programs and their worlds, run the workflows and then their children, and write the worlds."""
    deployment = Deployment()
    with psycopg.connect(dsn, autocommit=True) as conn:
        while sys.stdin.buffer.peek(1):
            programs, deployment.worlds = pickle.load(sys.stdin.buffer)
            for number in programs.keys() - deployment.programs.keys():
                deployment.deploy(number, programs[number])
            for kinds in (["run", "run_async", "parent"], ["child"]):
                with conn.transaction():
                    run_due(conn, {kind: deployment.jobs[kind] for kind in kinds}, raise_errors=False)
            pickle.dump(deployment.worlds, sys.stdout.buffer)
            sys.stdout.flush()


if __name__ == "__main__":
    take_turns(sys.argv[1])
