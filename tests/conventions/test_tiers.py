"""Every test has one tier, and what guards the engine's promises runs for every change."""

from types import SimpleNamespace

import pytest

from tiers import TESTS, TIERS, UNSAMPLED_PATHS, is_left_out, sample, split


def case(file, **markers):
    found = {name: SimpleNamespace(kwargs=options) for name, options in markers.items()}
    return SimpleNamespace(path=TESTS / file, originalname="test_it", get_closest_marker=found.get)


@pytest.mark.parametrize(
    ("item", "tier"),
    [
        (case("sql/test_states.py"), "quick"),
        (case("sql/test_states.py", slow={}), "slow"),
        (case("sql/test_states.py", slow={}, release={}), "release"),
        (case("planner/test_plans.py"), "slow"),
        (case("planner/test_plans.py", release={}), "release"),
        (case("planner/test_budgets.py", quick={}), "quick"),
    ],
)
def test_path_and_marker_decide_the_tier(item, tier):
    assert [each for each in TIERS if split([item], each) == ([item], [])] == [tier]
    assert not is_left_out(item.path, tier)


def test_every_nth_case_is_quick_and_the_others_are_slow():
    items = [case("sql/test_states.py", quick={"every": 3}) for _ in range(5)]
    assert split(items, "quick")[0] == [items[0], items[3]]
    assert split(items, "slow")[0] == [items[1], items[2], items[4]]


def test_sample_has_the_first_case_of_each_test():
    items = [case(file) for file in ("e2e/test_runner.py", "e2e/test_runner.py", "e2e/test_pooler.py")]
    assert sample(items) == ([items[0], items[2]], [items[1]])


@pytest.mark.parametrize("folder", ["races", "properties", "runner/supervisor", "docs"])
def test_sample_has_every_race_model_and_page(folder):
    items = [case(f"{folder}/test_it.py") for _ in range(2)]
    assert sample(items) == (items, [])
    assert all((TESTS / path).exists() for path in UNSAMPLED_PATHS)


def test_races_models_and_the_supervisor_do_not_wait_for_a_release():
    files = [path for folder in ("races", "properties", "runner/supervisor") for path in (TESTS / folder).glob("*.py")]
    assert len(files) > 30
    assert [path.name for path in files if "mark.release" in path.read_text(encoding="utf-8")] == []
