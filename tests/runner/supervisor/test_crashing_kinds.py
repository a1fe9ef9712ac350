"""How long a new child leaves out the kinds that have crashed its predecessors."""

import pytest

from jobrunner.supervisor.crashing_kinds import CrashingKinds


@pytest.mark.parametrize(
    ("blamed_ids", "seconds", "others_have_jobs", "deferred"),
    [
        ([1], 1, False, {"bad"}),
        ([1, 1, 1, 2], 3, True, set()),
        ([1, 2, 3], 89, True, {"bad"}),
        ([1, 2, 3], 91, True, set()),
        ([1, 2, 3], 3, False, set()),
    ],
)
def test_only_many_poison_jobs_defer_their_kind_behind_a_backlog(blamed_ids, seconds, others_have_jobs, deferred):
    kinds = CrashingKinds()
    for job_id in blamed_ids:
        kinds.after_crash({"bad"}, {job_id: "bad"})
    deferral = kinds.after_crash({"bad", "good"}, {})
    assert deferral.kinds_after(seconds, others_have_jobs=others_have_jobs) == deferred
    assert not kinds.after_crash({"good"}, {}).kinds
