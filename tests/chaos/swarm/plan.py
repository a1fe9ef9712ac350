"""Draws everything that a seed does. A plan is plain JSON, so it can be read, edited and played again."""

from collections.abc import Iterable, Iterator, Sequence
from random import Random
from typing import Any, Final, TypedDict, TypeVar
from uuid import UUID

from chaos.swarm import features

T = TypeVar("T")
Json = dict[str, Any]

TENANTS: Final = [str(UUID(int=number)) for number in (0xA, 0xB, 0xC)]
SECONDS: Final = 10  # how long producers and operators are at work
ENQUEUES: Final = 40
# A job waits only for jobs of deeper levels, and each level has its own keys. So no plan has a deadlock.
LEVELS: Final = 3
DEEPEST: Final = LEVELS - 1
CALLBACK_OPTIONS: Final = ("lock_key", "priority", "expires")


class JobSpec(TypedDict):
    """A job to enqueue."""

    uid: int  # unique in the plan; it tells which request a stored payload came from
    kind: str
    options: Json
    program: list[Json]  # instructions, such as {"do": "sleep", "seconds": 1}; an index in it is called a place


class Plan(TypedDict):
    seed: int
    features: list[str]
    shared_limit: Json  # its settings
    kinds: dict[str, Json]
    runners: list[list[str]]  # the arguments of each
    events: list[Json]  # the fields of each `Event`, in the order of their times


def choose_features(seed: int) -> set[str]:
    """Each feature has its own random number, so a new feature does not change which others a seed has."""
    random = Random(seed)
    share = random.choice([0.35, 0.55, 0.75])
    is_calm = random.random() < 0.6  # faults excuse much, so the oracles are stricter without them
    chances = dict.fromkeys(features.FEATURES, share) | dict.fromkeys(features.BASICS, 0.85)
    if is_calm:
        chances |= dict.fromkeys([*features.FAULTS, "poison"], 0)
    return {name for name, chance in chances.items() if Random(f"{seed} {name}").random() < chance}


def draw_plan(seed: int, chosen: set[str]) -> Plan:
    planner = _Planner(seed, chosen)
    counts = features.ACTIONS | dict.fromkeys(features.FAULTS, 1)
    names = ["enqueue"] * ENQUEUES + [name for name in planner.among(counts) for _ in range(counts[name])]
    return {
        "seed": seed,
        "features": sorted(chosen),
        "shared_limit": planner.shared_limit,
        "kinds": planner.kinds,
        "runners": planner.runners(),
        "events": sorted(map(planner.event, names), key=lambda event: event["at"]),
    }


def job_specs(part: Any) -> Iterator[Json]:
    """Every job in a part of a plan, including children and successors."""
    if isinstance(part, dict):
        if "uid" in part:
            yield part
        part = list(part.values())
    if isinstance(part, list):
        for each in part:
            yield from job_specs(each)


class _Planner:
    def __init__(self, seed: int, chosen: set[str]) -> None:
        self.random = Random(f"{seed} plan")
        self.chosen = chosen
        self.last_uid = 0
        self.tenants: list[str | None] = [None]
        if "tenants" in chosen:
            self.tenants = self.random.sample([None, *TENANTS], self.random.randint(2, 4))
        self.shared_limit = self.settings(features.LIMITS)
        self.kinds = {f"k{number}": self.kind() for number in range(self.random.randint(2, 4))}

    def chance(self, chance: float) -> bool:
        return self.random.random() < chance

    def maybe(self, feature: str, chance: float = 0.5) -> bool:
        return feature in self.chosen and self.chance(chance)

    def among(self, names: Iterable[str]) -> list[str]:
        return [name for name in names if name in self.chosen]

    def mostly_first(self, values: Sequence[T]) -> T:
        """Prefer the first value, so that jobs often meet in one kind, tenant or key."""
        return self.random.choices(values, [8, 3, 1, 1][: len(values)])[0]

    # -- kinds and runners

    def settings(self, table: dict[str, list[Any]]) -> Json:
        drawn = {name: self.random.choice(values) for name, values in table.items() if self.maybe(name, 0.6)}
        rates = [name for name in drawn if name.startswith("max_rate")]
        return drawn | {name.replace("max_rate", "burst"): self.random.choice([1, 3]) for name in rates}

    def kind(self) -> Json:
        settings = self.settings(features.SETTINGS)
        if settings.get("react_to_cancel"):
            settings["on_death"] = features.REACTION
        if settings.get("strict_order"):
            settings.pop("max_running_per_lock_key", None)
        if settings.get("max_attempts") == 1:  # the setting would have no effect, and its declaration warns of that
            settings.pop("idempotent", None)
        bulk = self.bulk_options(settings) if self.maybe("bulk", 0.4) else None
        return {"settings": settings, "async": self.maybe("async"), "bulk": bulk}

    def bulk_options(self, settings: Json) -> Json:
        """A size and a wait that the kind's limits allow."""
        limits = [settings, self.shared_limit] if "shared_limit" in settings else [settings]
        size = min(each.get(name, 5) for each in limits for name in ("max_running", "max_running_per_tenant"))
        may_wait = not any(name.startswith("max_rate") or name == "shared_limit" for name in settings)
        return {"size": size, "wait": self.random.choice([0, 0.5]) if may_wait else 0}

    def runners(self) -> list[list[str]]:
        return [self.runner(is_first=number == 0) for number in range(self.random.choice([1, 2, 2]))]

    def runner(self, *, is_first: bool) -> list[str]:
        options = {"--kinds": f"k*,{features.REACTION}", "--concurrency": self.random.choice(["2", "4", "8"])}
        if not is_first and self.maybe("split", 0.8):
            if self.tenants[-1] and self.chance(0.4):
                options["--tenants"] = self.tenants[-1]
            else:
                options["--kinds"] = self.random.choice(list(self.kinds))
        elif self.maybe("cap"):
            options["--cap"] = "k0=5/s"
        if self.maybe("processes") or "poison" in self.chosen:
            options["--processes"] = "1"
            if self.maybe("max_jobs"):
                options["--max-jobs"] = "60"
        return [word for option in options.items() for word in option]

    # -- jobs

    def job(self, level: int, successors: int = 2) -> JobSpec:
        """A job of this level or a deeper one, whose workflow continues at most `successors` times."""
        self.last_uid += 1
        uid = self.last_uid
        kind = self.mostly_first(list(self.kinds))
        level = self.random.choice([level, level, self.random.randrange(level, LEVELS)])
        options = self.options(level)
        return {"uid": uid, "kind": kind, "options": options, "program": self.program(kind, level, successors)}

    def options(self, level: int) -> Json:
        options: Json = {}
        if self.maybe("lock_key"):
            options["lock_key"] = f"lock{level}{self.mostly_first('ab')}"
        conflicts = self.among(features.CONFLICTS)
        if conflicts and self.chance(0.35):
            options |= {"key": f"key{level}{self.mostly_first('ab')}", "on_conflict": self.random.choice(conflicts)}
            if options["on_conflict"] == "update" and self.maybe("debounce"):
                options |= {"at": 0.7, "max_wait": 1.5}
        for feature, (name, values) in features.OPTIONS.items():
            if self.maybe(feature, 0.2):
                options[name] = self.random.choice(values)
        return options

    def program(self, kind: str, level: int, successors: int) -> list[Json]:
        """Calls with waits between them, and an ending. It combines only the calls that the manual allows together."""
        is_bulk = bool(self.kinds[kind]["bulk"])
        waits = [] if is_bulk else self.among(["sleep", "signal"])
        if not is_bulk and level < DEEPEST:
            waits += self.among(["children"]) * 2
        program: list[Json] = []
        while waits and self.chance(0.45 - 0.15 * level):
            program += [*self.calls(kind), self.wait(self.random.choice(waits), level)]
        ending = self.random.choice([None, *self.among(["connection"] if is_bulk else features.ENDINGS)])
        program += self.calls(kind, without=("write", "spawn") if ending == "finish" else ())
        if not is_bulk and successors and self.maybe("continue", 0.2):
            successor = self.job(level, successors - 1)
            if self.chance(0.6):
                successor["options"] = {}  # so that it inherits the keys
            program.append({"do": "continue_with", "successor": successor})
        if ending:
            program.append(self.instruction(ending))
        return program

    def calls(self, kind: str, without: Sequence[str] = ()) -> list[Json]:
        names = [name for name, chance in features.CALLS.items() if name not in without and self.maybe(name, chance)]
        calls = [self.instruction(name) for name in names]
        errors = self.among(features.ERRORS)
        if "hang" in errors and "timeout" not in self.kinds[kind]["settings"]:
            errors.remove("hang")
        if errors and self.chance(0.3):
            calls.append(self.failure(self.random.choice(errors)))
        if self.maybe("poison", 0.01):
            calls.append(self.failure("poison"))
        self.random.shuffle(calls)
        return calls

    def instruction(self, name: str) -> Json:
        """A call or an ending, with its arguments if it takes any."""
        match name:
            case "spawn":
                return {"do": name, "spec": self.job(DEEPEST, successors=0)}
            case "work" | "connection" | "finish":
                return {"do": name, "seconds": self.random.choice([0.05, 0.2, 0.5])}
            case "ignore_cancel":
                return {"do": name, "seconds": self.mostly_first([0.6, 1.5])}
            case "chunks":
                return {"do": name, "count": self.random.choice([1, 2, 2, 8]), "finishes": self.chance(0.5)}
        return {"do": name}

    def failure(self, error: str) -> Json:
        return {"do": "fail", "error": error, "times": self.random.choice([1, 1, 2])}

    def wait(self, what: str, level: int) -> Json:
        if what == "sleep":
            return {"do": "sleep", "seconds": self.random.choice([0.1, 1])}
        children = self.random.randint(1, 3) if what == "children" else 0
        items: list[JobSpec | Json] = [self.job(level + 1, successors=1) for _ in range(children)]
        if what == "signal" or self.maybe("signal", 0.2):
            items.append({"signal": self.random.choice(features.SIGNALS), "own": self.chance(0.5)})
        return {
            "do": "wait",
            "items": items,
            "until": self.random.choice(["all", "all", "first", "failure"]),
            "timeout": self.random.choice([None, None, 1]),
            "catches": self.chance(0.5),
        }

    # -- events

    def event(self, name: str) -> Json:
        kind = self.mostly_first(list(self.kinds))
        # Jobs arrive early enough for operators to meet them, and a purge late enough to find some.
        earliest, latest = {"enqueue": (0, 0.8), "batch": (0, 0.8), "purge": (0.5, 1)}.get(name, (0, 1))
        event: Json = {
            "do": name,
            "at": round(self.random.uniform(earliest, latest) * SECONDS, 2),
            "seed": self.random.randrange(10**6),
            "tenant": self.mostly_first(self.tenants),
            "kind": kind,
            "seconds": self.random.choice([0.5, 1.5, 3]),
            "commit_delay_seconds": 0.4 if self.maybe("slow_commit", 0.3) else 0,
            "rolls_back": self.maybe("rollback", 0.1),
        }
        match name:
            case "enqueue":
                event["jobs"] = self.jobs(0)
            case "batch":
                event |= {"jobs": self.jobs(self.random.randrange(LEVELS)), "callback": self.callback()}
            case "schedule":
                event["jobs"] = [{**self.job(0), "options": {}}]
            case "change_kind":
                event["settings"] = self.change(features.CHANGEABLE)
            case "change_shared":
                event["settings"] = self.change(features.LIMITS)
            case "tenant_limit":
                event["settings"] = {"max_running": self.random.choice([0, 1, 2, None])}
        if name in ("tenant_limit", "end_cool_down") and self.maybe("shared_limit", 0.3):
            event["kind"] = features.SHARED_LIMIT
        return event

    def jobs(self, level: int) -> list[JobSpec]:
        return [self.job(level) for _ in range(self.random.choice([1, 1, 2, 4]))]

    def callback(self) -> JobSpec:
        spec = self.job(DEEPEST)
        spec["options"] = {name: value for name, value in spec["options"].items() if name in CALLBACK_OPTIONS}
        return spec

    def change(self, names: Iterable[str]) -> Json:
        """One of these settings, with a new value or switched off."""
        name = self.random.choice(self.among(names) or ["max_running"])
        return {name: self.random.choice([features.CHANGEABLE[name], *features.SETTINGS[name]])}
