"""How a claim goes on after a round that has left its batch short."""

import pytest

SECOND_ROUND = {
    "round": 2,
    "limit": 1,
    "has_jobs": False,
    "keeps_polling": True,
    "budget": 4096,
    "blocked_left": 4000,
    "parked_jobs": 2,
    "parked_limits": 1,
    "passed": 0,
    "drops": 0,
    "last_ahead": 0,
}
MANY_KEYS = {"parked_jobs": 100, "parked_limits": 100}
CASES = {
    "first round": ({"round": 1}, "pick again", 0),
    "first look-ahead": ({}, "look ahead", 16),
    "four times the batch": ({"limit": 20}, "look ahead", 80),
    "four times the last look-ahead": ({"last_ahead": 64, "parked_jobs": 80}, "look ahead", 256),
    "longest look-ahead": ({"last_ahead": 1024, "parked_jobs": 2000}, "look ahead", 1024),
    "few blocked jobs left": ({"blocked_left": 5}, "look ahead", 5),
    "few checks left": ({"parked_jobs": 190, "parked_limits": 95}, "look ahead", 10),
    "only limits that other claims have locked": ({"parked_jobs": 0, "parked_limits": 0}, "look ahead", 16),
    "share of blocked jobs is used up": ({"blocked_left": 0}, "skip limits", 0),
    "share is used up in the first round": ({"round": 1, "blocked_left": -3}, "skip limits", 0),
    "many keys, and a job to return": (MANY_KEYS | {"has_jobs": True}, "stop", 0),
    "many keys, and no job": (MANY_KEYS, "drop kinds", 0),
    "many keys come before many jobs": (MANY_KEYS | {"blocked_left": 0}, "drop kinds", 0),
    "many keys for the second time": (MANY_KEYS | {"drops": 1}, "drop kinds", 0),
    "many keys for the third time": (MANY_KEYS | {"drops": 2}, "stop", 0),
    "admitted jobs of a look-ahead are checks": ({"passed": 99}, "drop kinds", 0),
    "single claim goes on without a job": (MANY_KEYS | {"keeps_polling": False}, "look ahead", 16),
    "single claim stops with a job": (MANY_KEYS | {"keeps_polling": False, "has_jobs": True}, "stop", 0),
    "short statement_timeout": ({"budget": 50, "parked_jobs": 50, "parked_limits": 50}, "drop kinds", 0),
}


@pytest.mark.parametrize(("changes", "step", "ahead"), CASES.values(), ids=CASES)
def test_next_round(conn, changes, step, ahead):
    arguments = ", ".join(f"p_{name} => %({name})s" for name in SECOND_ROUND)
    plan = conn.execute(f"select * from mdm._plan_next_round({arguments})", SECOND_ROUND | changes).fetchone()
    assert plan == (step, ahead)
