"""Workflows use the numbers of steps and children through an upgrade, in a mixed fleet, and after a rollback."""

from collections import Counter
from itertools import product

import pytest
from psycopg.types.json import Jsonb

from factories.jobs import call, enqueue, job, make_kind, value, violations
from releases.number_workflows import HANDED_ON, jobs
from releases.versions import CHECKOUT
from runnerkit import jobrunner

LAST_WITH_NUMBERS_AS_TEXT = "9c1f4418"
DRAIN = ("--handlers", "releases.number_workflows", "--kinds", ",".join(jobs), "--drain")
TURNS = ["".join(each) for each in product("on", repeat=3)]  # whether an old or a new runner takes each

pytestmark = pytest.mark.parametrize("release", [LAST_WITH_NUMBERS_AS_TEXT], indirect=True)


class Fleet:
    """Old and new runners take over in turn. The schema is upgraded after the first of them."""

    def __init__(self, server, release, conn):
        self.server, self.release, self.conn = server, release, conn
        conn.execute("create table note (job_id bigint, text text)")
        for kind in jobs:
            make_kind(conn, kind, max_attempts=1)

    def run(self, workflows):
        """Run each (turns, kind, payload), and return the IDs of their jobs."""
        ids, taken = {}, Counter()
        for number, runner in enumerate("ononon"):
            if number == 1:
                CHECKOUT.install_schema(self.server, self.server.dsn(), "migrate")
            for index, (turns, kind, payload) in enumerate(workflows):
                if turns[taken[index] :].startswith(runner):
                    if taken[index]:
                        self.end_turn(ids[index], taken[index])
                    else:
                        ids[index] = enqueue(self.conn, kind, payload)
                    taken[index] += 1
            (self.release if runner == "o" else CHECKOUT).run(self.server.dsn(), *DRAIN)
        return [ids[index] for index in range(len(workflows))]

    def end_turn(self, job_id, number):
        call(self.conn, "put_signal", key=f"turn {number}", value=Jsonb(1), options=Jsonb({"job_id": job_id}))

    def effects(self, job_id):
        row = job(self.conn, job_id)
        notes = value(self.conn, "select array_agg(text) from note where job_id = %s", job_id)
        result = call(self.conn, "get_job", job_id=job_id)[0]["result"]
        return result if row["status"] == "done" else row["last_error"] or row["status"], sorted(notes)

    def replay(self, job_ids, **environment):
        for job_id in job_ids:
            call(self.conn, "replay_job", job_id=job_id)
        with jobrunner(self.server.dsn(), *DRAIN, **environment) as runner:
            assert runner.end() == 0, runner.log


@pytest.fixture
def fleet(server_of, release, connect):
    server = server_of(release)
    return Fleet(server, release, connect(dsn=server.dsn()))


def test_job_that_had_only_saved_its_step_before_the_upgrade_hands_its_numbers_on(fleet):
    old, new = fleet.run([(turn, "hand_on_after_a_failure", {}) for turn in "on"])
    fleet.replay([old, new], RESUMED="1")
    assert fleet.effects(old) == (["9.90", ["0.50", {"7": 12, "9": 7, "10": 1, "11": 0}]], ["fee", "quote"])
    assert "would arrive as text" in fleet.effects(new)[0]


def test_number_goes_to_a_child_whichever_runner_takes_a_turn(fleet):
    # 0.18.0 cannot read a list of children that a new runner has saved. The checklist says to stop it first.
    cases = [*product([turns for turns in TURNS if not turns.endswith("no")], HANDED_ON, (False, True))]
    ids = fleet.run([(turns, "hand_on", {"case": case, "from_child": source}) for turns, case, source in cases])

    # Only a workflow that began on a new runner is refused, and only where its child would get text.
    dead = {
        job_id: case for case, job_id in zip(cases, ids, strict=True) if job(fleet.conn, job_id)["status"] != "done"
    }
    assert {*dead.values()} == {*product(("non", "nnn"), ("price, unannotated", "dict"), (False, True))}
    assert all("would arrive as text" in fleet.effects(job_id)[0] for job_id in dead)
    fleet.replay(dead, REPAIRED="1")

    found = dict(zip(cases, map(fleet.effects, ids), strict=True))
    assert found == {
        (turns, case, from_child): (
            HANDED_ON[case][1],
            ["9.90", "charge 9.90 for 7", "ended", "quote"][: 4 - from_child],
        )
        for turns, case, from_child in cases
    }
    children = sum(len(HANDED_ON[case][1]) + from_child for _, case, from_child in cases)
    assert value(fleet.conn, "select count(*) from mdm.aa_job where job_kind <> 'hand_on'") == children
    assert violations(fleet.conn) == {}


def test_handler_that_relies_on_text_repeats_and_loses_nothing_and_returns_keeps_it_working(fleet):
    kinds = ("look_up", "look_inside", "match_keys", "post", "remind", "count_stock")
    cases = [*product(TURNS, kinds, (False, True))]
    ids = dict(zip(cases, fleet.run([(turns, kind, {"typed": typed}) for turns, kind, typed in cases]), strict=True))
    as_before = {
        "look_up": ([True, 12], ["debt", "stock"]),
        "look_inside": (True, ["account"]),
        "match_keys": ([12], ["ordered", "stock"]),
        "post": ('"9.90"', ["price"]),
        "remind": (None, ["checked", "debt", "ended", "reminded"]),
        "count_stock": (None, ["10", "11", "7", "9", "stock"]),
    }
    for turns, kind in product(TURNS, kinds):
        assert fleet.effects(ids[turns, kind, True]) == as_before[kind], turns

    def untyped(turns, kind):
        return fleet.effects(ids[turns, kind, False])

    assert untyped("nnn", "look_up")[0] == [False, None]
    assert untyped("onn", "look_up")[0] == [False, 12]  # keys that an old runner has saved stay text
    assert untyped("onn", "look_inside")[0] is False  # dict[str, Any] keeps only its keys as text
    assert [turns for turns in TURNS if untyped(turns, "match_keys")[0] != [12]] == ["non"]
    assert "Decimal is not JSON serializable" in untyped("onn", "post")[0]
    assert untyped("nnn", "remind") == (None, ["checked", "debt", "ended"])
    assert "a write (insert into public.note) is missing" in untyped("onn", "remind")[0]
    assert "a write (insert into public.note) is new" in untyped("non", "remind")[0]
    assert "is now in another place" in untyped("non", "count_stock")[0]

    dead = [case for case, job_id in ids.items() if job(fleet.conn, job_id)["status"] != "done"]
    fleet.replay([ids[case] for case in dead if case[0][0] == "n" and case[1] != "post"])
    fleet.replay([ids[case] for case in dead if case[0][0] == "o" or case[1] == "post"], REPAIRED="1")
    for turns in TURNS:
        assert untyped(turns, "post") == as_before["post"], turns
        assert untyped(turns, "count_stock") == as_before["count_stock"], turns
        assert untyped(turns, "remind") == (None, as_before["remind"][1][: 3 + (turns[0] == "o")]), turns
    assert violations(fleet.conn) == {}
