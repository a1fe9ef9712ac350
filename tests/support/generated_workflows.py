"""Writes workflow handlers from a seed, edits them, and runs them once from top to bottom for comparison.

A program is a list of statements, and a statement is the source of an async handler. The plain one has no `await`.
"""

import asyncio
import json
import random
from collections import Counter
from dataclasses import dataclass, field, replace
from datetime import timedelta
from decimal import Decimal
from itertools import count, pairwise
from textwrap import indent

from jobrunner import Signal, WaitFailed, WaitOutcome

INSERT = "insert into effect (program, label, value) values (%s, %s, %s)"
REWORDED = "insert into effect (program, label, value) select %s, %s, %s"


class Declined(Exception):
    def __init__(self, name, *, amount):
        super().__init__(f"{name} was declined")
        self.amount = amount


def describe(error):
    if isinstance(error, WaitFailed):
        return [each.status for each in error.outcomes]
    return repr((type(error), error.args, str(error), vars(error), getattr(error, "filename", None)))


@dataclass
class World:
    """What one program does outside its job. No step or child gives the same answer twice."""

    number: int
    calls: Counter = field(default_factory=Counter)
    steps: list = field(default_factory=list)
    children: list = field(default_factory=list)
    ticks: int = 0
    uses_sets: bool = False

    def now(self):
        self.ticks += 1
        return self.ticks

    def any_order(self, parts):
        """Within one process a set would keep its order, so there it is shuffled instead."""
        return list(set(parts)) if self.uses_sets else random.Random(self.now()).sample(parts, len(parts))

    def act(self, name, failures=0):
        self.calls[name] += 1
        self.steps.append(name)
        chance = random.Random(f"{self.number} {name} {self.calls[name]}")
        if self.calls[name] <= failures:
            raise chance.choice(
                [Declined(name, amount=Decimal("1.10")), FileNotFoundError(2, "gone", name), KeyError((name, 1e22))]
            )
        return {"zebra": chance.randrange(100), "a": chance.random(), "large": 1e22, "zero": -0.0}

    def run_child(self, name, fails):
        self.children.append(name)
        if fails:
            raise ValueError(name)
        return f"{name}, run {self.children.count(name)}"


async def race_async(ctx, world, name):
    """Return the order in which three steps end, which is the reverse of that of their calls."""
    ended = [asyncio.Event() for _ in range(3)]

    async def work(rank):
        if rank:
            await ended[rank - 1].wait()
        return world.act(f"{name} {rank}")

    async def run(rank):
        value = await ctx.step(f"{name} {rank}", lambda: work(rank))
        ended[rank].set()
        return value

    return [await each for each in asyncio.as_completed([asyncio.create_task(run(rank)) for rank in (2, 1, 0)])]


def race(ctx, world, name):
    return [ctx.step(f"{name} {rank}", lambda rank=rank: world.act(f"{name} {rank}")) for rank in range(3)]


# The ways in which the jobs of a list differ. NOTE is an argument that edits change.
ITEMS = (
    "child(f'NAME {part}', note=NOTE)",
    "child(f'NAME {part}', note={'at': world.now(), 'more': NOTE})",
    "child(f'NAME', note=NOTE, option=part)",
    "child(f'NAME', note={'part': part, 'at': world.now(), 'more': NOTE})",
)
NOTE = "{'text': f'to {part}'}"


@dataclass(frozen=True)
class Statement:
    sort: str  # step, write, wait, list or block
    name: str
    source: str


class Generator:
    """`trouble(...)` in a handler marks where a run may fail or crash.

    `unsaved` has what the handler has caught since its last wait. The rule does not cover that, so there is no trouble.
    """

    def __init__(self, seed):
        self.seed = seed
        self.chance = random.Random(seed)
        self.numbers = count()

    def program(self, length):
        return [self.step("first"), *(self.statement("", 0) for _ in range(length))]

    def name(self, scope):
        return f"s{next(self.numbers)}{scope}"

    def statement(self, scope, depth):
        simple = [self.step, self.write, self.write, self.child, self.children, self.sleep, self.signal, self.first]
        simple += [self.race, self.one_by_one, self.joined]
        nested = [self.loop, self.branch, self.caught_step, self.caught_step, self.caught_wait, self.retried_step]
        make = self.chance.choice(simple + (nested if depth < 2 else []))
        return make(self.name(scope)) if make in simple else make(self.name(scope), scope, depth + 1)

    def block(self, scope, depth):
        statements = [self.statement(scope, depth) for _ in range(self.chance.randint(1, 3))]
        return indent("\n".join(each.source for each in statements), "    ")

    def step(self, name, failures=0):
        act = f"lambda: trouble(f'in {name}', unsaved) or world.act(f'{name}', {failures})"
        return Statement("step", name, f"seen[f'{name}'] = await ctx.step(f'{name}', {act})\nunsaved -= {{'failure'}}")

    def write(self, name):
        source = f"ctx.write(INSERT, [world.number, f'{name}', repr(seen['first'])])\ntrouble(f'{name}', unsaved)"
        return Statement("write", name, source)

    def wait(self, name, call, sort="wait"):
        return Statement(
            sort, name, f"seen[f'{name}'] = await ctx.{call}\nunsaved.clear()\ntrouble(f'{name}', unsaved)"
        )

    def child(self, name, fails=False):
        return self.wait(name, f"wait(f'{name}', child(f'{name}', {fails}))")

    def children(self, name, parts="xyz"):
        wait = self.wait(name, f"wait(f'{name}', [{self.item(name)} for part in parts])")
        source = (
            f"parts = world.any_order({parts!r})\n{wait.source}\nseen[f'{name}'] = sorted(zip(parts, seen[f'{name}']))"
        )
        return Statement("list", name, source)

    def item(self, name):
        return random.Random(f"{self.seed} {name}").choice(ITEMS).replace("NAME", name).replace("NOTE", NOTE)

    def one_by_one(self, name):
        """Takes children as they finish. Only the order in which they do is left to chance."""
        turn = f"{name} {{len(parts)}}"
        wait = self.wait(turn, f"wait(f'{turn}', pending, until='first')")
        body = f"{wait.source}\nindex, result = seen.pop(f'{turn}')\n"
        body += "results[parts.pop(index)] = result\ndel pending[index]"
        start = f"parts, results = world.any_order('xyz'), {{}}\npending = [{self.item(name)} for part in parts]"
        end = f"seen[f'{name}'] = sorted(results.items())"
        return Statement("block", name, f"{start}\nwhile pending:\n{indent(body, '    ')}\n{end}")

    def joined(self, name):
        first = self.wait(
            f"{name} a", f"wait(f'{name} a', [Signal('sent', own=True), job, timedelta(1)], until='first')"
        )
        rest = self.wait(name, f"wait(f'{name}', job)")
        return Statement("block", name, f"job = child(f'{name}')\n{first.source}\n{rest.source}")

    def race(self, name):
        source = f"seen[f'{name}'] = await race(ctx, world, f'{name}')\nunsaved -= {{'failure'}}"
        return Statement("step", name, f"{source}\ntrouble(f'{name}', unsaved)")

    def sleep(self, name, duration="1ms"):
        return self.wait(name, f"sleep(f'{name}', {duration!r})")

    def signal(self, name, key="sent"):
        return self.wait(name, f"wait(f'{name}', Signal({key!r}, own=True))")

    def first(self, name):
        return self.wait(name, f"wait(f'{name}', [Signal('unsent'), child(f'{name}')], until='first')")

    def loop(self, name, scope, depth):
        """Its order is that of a step's keys."""
        body = self.block(f"{scope} {{key{depth}}}", depth)
        return Statement("block", name, f"for key{depth} in list(seen['first'])[:2]:\n{body}")

    def branch(self, name, scope, depth):
        source = f"if seen[f'{name}']['zebra'] % 2:\n{self.block(scope, depth)}\nelse:\n{self.block(scope, depth)}"
        return Statement("block", name, f"{self.step(name).source}\n{source}")

    def caught(self, name, tried, errors, what, handler):
        source = f"try:\n{indent(tried.source, '    ')}\nexcept {errors} as error:\n"
        return f"{source}    seen[f'{name} error'] = describe(error)\n    unsaved = {what}\n{handler}"

    def caught_step(self, name, scope, depth):
        tried = self.step(name, self.chance.choice([0, 1, 1]))
        source = self.caught(
            name, tried, "(Declined, OSError, KeyError)", "unsaved | {'error'}", self.block(scope, depth)
        )
        return Statement("block", name, source)

    def caught_wait(self, name, scope, depth):
        early = self.wait(name, f"wait(f'{name}', [child(f'{name}', True), Signal('unsent')], until='failure')")
        tried = self.chance.choice([self.child(name, True), early])
        source = self.caught(name, tried, "WaitFailed", "{'failure'}", self.block(scope, depth))
        return Statement("block", name, source)

    def retried_step(self, name, scope, depth):
        pause = self.chance.choice([self.sleep(f"{name} {{turn}}").source, "pass"])
        tried = self.step(name, self.chance.randint(1, 3))
        body = self.caught(
            f"{name} {{turn}}", tried, "(Declined, OSError, KeyError)", "unsaved | {'error'}", indent(pause, "    ")
        )
        body += "\nelse:\n    break"
        return Statement("block", name, f"for turn in range(3):\n{indent(body, '    ')}")

    # -- edits: each takes a program that has waited at its gate, and returns the new one with a text of the error

    def gated_program(self):
        parts = [self.write("w1"), self.child("c1"), self.children("l1"), self.write("w2"), self.sleep("p1")]
        program = self.program(2)
        for part in parts:
            program += [part] if part.name == "l1" else [*self.program(self.chance.randint(0, 1))[1:], part]
        return [*program, self.signal("gate", "gate"), self.write("w3"), self.step("last")]

    def places(self, program, *sorts):
        return [place for place, each in enumerate(program[:-2]) if each.sort in sorts]

    def move_write(self, program):
        origin = self.chance.choice([*self.places(program, "write"), len(program) - 2])
        wait = self.chance.choice(self.places(program, "wait", "list"))
        edited = list(program)
        edited.insert(wait, edited.pop(origin))
        return edited, "a write (insert into effect)"

    def swap_writes(self, program):
        one, other = self.chance.sample([*self.places(program, "write"), len(program) - 2], 2)
        edited = list(program)
        edited[one], edited[other] = program[other], program[one]
        return edited, "swapped it"

    def add_write(self, program):
        place = self.chance.randint(1, len(program) - 3)
        return [*program[:place], self.write("added"), *program[place:]], "added"

    def change_list(self, program):
        place = self.chance.choice(self.places(program, "list"))
        changed = self.children(program[place].name, self.chance.choice(["wxyz", "xy", "xyy", "xwz", "abc", ""]))
        return [*program[:place], changed, *program[place + 1 :]], f"wait {changed.name!r}"

    def change_sort(self, program):
        place = self.chance.choice(self.places(program, "wait", "list"))
        others = [make(program[place].name) for make in (self.child, self.children, self.sleep, self.first)]
        changed = self.chance.choice([each for each in others if each != program[place]])
        return [*program[:place], changed, *program[place + 1 :]], f"wait {changed.name!r} was for"

    def add_wait(self, program):
        place = self.chance.randint(1, len(program))
        return [*program[:place], self.chance.choice([self.child, self.sleep])("new"), *program[place:]], None

    def add_step(self, program):
        place = self.chance.randint(1, len(program))
        return [*program[:place], self.step("new"), *program[place:]], None

    def neighbours(self, program):
        return self.chance.choice([a for a, b in pairwise(self.places(program, "wait", "list")) if b == a + 1])

    def reorder_waits(self, program):
        place = self.neighbours(program)
        return [*program[:place], program[place + 1], program[place], *program[place + 2 :]], None

    def remove_wait(self, program):
        place = self.neighbours(program) + 1
        return [*program[:place], *program[place + 1 :]], None

    def change_duration(self, program):
        return [replace(each, source=each.source.replace("'1ms'", "'2ms'")) for each in program], None

    def reword_write(self, program):
        place = self.chance.choice(self.places(program, "write"))
        reworded = replace(program[place], source=program[place].source.replace("INSERT", "REWORDED"))
        return [*program[:place], reworded, *program[place + 1 :]], None

    def add_field(self, program):
        return self.edit_items(program, "{'language': 'en', 'text': f'to {part}'}")

    def correct_typo(self, program):
        return self.edit_items(program, "{'text': f'to {part}'.replace('y', 'why')}")

    def remove_field(self, program):
        return self.edit_items(program, "None")

    def edit_items(self, program, note):
        return [replace(each, source=each.source.replace(NOTE, note)) for each in program], None


EDITS = (
    *(Generator.move_write, Generator.swap_writes, Generator.add_write, Generator.change_list, Generator.change_sort),
    *(Generator.add_wait, Generator.add_step, Generator.reorder_waits, Generator.remove_wait),
    *(Generator.change_duration, Generator.reword_write),
    *(Generator.add_field, Generator.correct_typo, Generator.remove_field),
)


def source_of(program, is_async=False):
    body = "\n".join(["seen, unsaved = {}, set()", *(each.source for each in program), "return repr(seen)"])
    source = f"async def handler(ctx, world, child, trouble):\n{indent(body, '    ')}"
    return source if is_async else source.replace("async ", "").replace("await ", "")


def handler_of(program, is_async=False):
    names = {each.__name__: each for each in (Declined, Signal, WaitFailed, describe, timedelta)}
    names |= {"INSERT": INSERT, "REWORDED": REWORDED, "race": race_async if is_async else race}
    exec(source_of(program, is_async), names)
    return names["handler"]


def name_of_child(name, note, option):
    return " ".join(filter(None, [name, option, (note or {}).get("part")]))


def stages_of(number):
    """Return in how many jobs a program runs. Each runs all of it, and continues with the next."""
    return 2 if number % 5 < 2 else 1


class StraightRun:
    """A `ctx` that saves nothing, because nothing interrupts the handler."""

    def __init__(self, program, number, stages):
        self.world = World(number)
        self.writes = []
        self.result = [handler_of(program)(self, self.world, self.child, lambda *_: None) for _ in range(stages)]

    def child(self, name, fails=False, note=None, option=None):
        return name_of_child(name, note, option), fails

    def step(self, name, function):
        return json.loads(json.dumps(function()))

    def write(self, sql, params):
        self.writes.append(tuple(params[1:]))

    def sleep(self, name, duration):
        return None

    def wait(self, name, awaited, until="all"):
        if until == "first":
            index = int(awaited[0] == Signal("unsent"))
            return index, self.wait(name, awaited[index])
        if until == "failure":
            try:
                self.wait(name, awaited[0])
            except WaitFailed as error:
                raise WaitFailed(name, [*error.outcomes, WaitOutcome("pending")]) from None
        if isinstance(awaited, list):
            return [self.wait(name, each) for each in awaited]
        if isinstance(awaited, Signal):
            return awaited.key
        try:
            return self.world.run_child(*awaited)
        except ValueError:
            raise WaitFailed(name, [WaitOutcome("dlq")]) from None
