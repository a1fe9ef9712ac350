"""How long a new child leaves out the kinds that have crashed its predecessors."""

import pytest

from jobrunner.supervisor.crashing_kinds import CrashingKinds


@pytest.mark.parametrize(
    ("crashes", "seconds", "others_have_jobs", "deferred"),
    [
        ([[1]], 1, False, {"bad"}),
        ([[1, 2], [1, 3], [1], [4]], 3, True, set()),
        ([[1], [2, 3], [2, 3], [4]], 89, True, {"bad"}),
        ([[1], [2, 3], [2, 3], [4]], 91, True, set()),
        ([[1], [2, 3], [2, 3], [4]], 3, False, set()),
        ([[1, 2], [3, 4], [5, 6]], 3, True, set()),
    ],
)
def test_only_many_poison_jobs_defer_their_kind_behind_a_backlog(crashes, seconds, others_have_jobs, deferred):
    kinds = CrashingKinds()
    for job_ids in crashes:
        kinds.after_crash({"bad"}, dict.fromkeys(job_ids, "bad"))
    deferral = kinds.after_crash({"bad", "good"}, {8: "bad", 9: "good"})
    assert deferral.kinds_after(seconds, others_have_jobs=others_have_jobs) == deferred
    assert not kinds.after_crash({"good"}, {}).kinds
