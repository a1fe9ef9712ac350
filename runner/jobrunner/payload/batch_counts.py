"""The counts that the queue adds to the payload of a batch's callback, for handlers that cannot see them."""

from typing import Any, Final

from jobrunner.errors import PermanentError

FAILURES: Final = frozendict(dlq="dead", failed="cancelled or expired", deleted="deleted")
COUNTS: Final = frozenset({"done", *FAILURES})


def without_batch_counts(payload: dict[str, Any], *, to_run_anyway: str) -> dict[str, Any]:
    """Return the payload as it was enqueued. Raises PermanentError unless all members of the batch have succeeded."""
    counts = payload.get("batch")
    if not (isinstance(counts, dict) and counts.keys() >= COUNTS):
        return payload
    failures = ", ".join(f"{counts[name]} {word}" for name, word in FAILURES.items() if counts[name])
    if not failures:
        return {name: value for name, value in payload.items() if name != "batch"}
    by_hand = "copy its payload without `batch`, discard this job, and enqueue it yourself once their work is done"
    if counts["deleted"]:
        remedy = f"A deleted job cannot be replayed, so {by_hand}"
    else:
        remedy = f"Replay them, and then this job. If one cannot be replayed, {by_hand}"
    raise PermanentError(
        f"this callback has not run, because jobs of its batch did not succeed ({failures}). {remedy}. "
        f"To run after failures too, {to_run_anyway}"
    )
