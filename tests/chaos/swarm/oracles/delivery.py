"""Each job is stored once, has its effect once, and ends for a good reason."""

import re
from collections import Counter
from collections.abc import Iterator

from chaos.swarm.features import FAULTS, REACTION
from chaos.swarm.history import LAG_SECONDS, History, Version, grouped
from chaos.swarm.plan import job_specs
from chaos.swarm.program import WRITES

Effect = tuple[int, int, int]  # uid, place, chunk


def exactly_once(history: History) -> Iterator[str]:
    """A job that succeeded has made each write once. Any other has made only chunks, and the writes before a wait."""
    effects = grouped(
        history.cluster.rows("select job_id, uid, place, chunk from swarm.effect"), lambda row: row.job_id
    )
    waits = grouped(history.lines("waited"), lambda line: line.job_id)
    for job_id, versions in history.jobs.items():
        job = history.last_version(job_id)
        if job.has_succeeded:
            required = _writes(job, len(job.program)) | _chunks(job)
        else:
            required = _writes(job, max((line.place for line in waits[job_id]), default=0))
        last_wait = max((place for place, each in enumerate(job.program) if each["do"] in ("wait", "sleep")), default=0)
        # The chunks of a payload stay when an update replaces it.
        allowed = required.union(_writes(job, last_wait), *map(_chunks, versions))
        made = Counter((row.uid, row.place, row.chunk) for row in effects[job_id])
        missing = sorted(required - made.keys())
        extra = [effect for effect, count in made.items() if count > 1 or effect not in allowed]
        if missing or extra:
            yield f"job {job_id} is {job.status}; missing writes {missing}, extra writes {extra} (uid, place, chunk)"


def _writes(job: Version, before_place: int) -> set[Effect]:
    return {(job.uid, place, 0) for place, each in enumerate(job.program[:before_place]) if each["do"] in WRITES}


def _chunks(job: Version) -> set[Effect]:
    counts = {place: each["count"] for place, each in enumerate(job.program) if each["do"] == "chunks"}
    return {(job.uid, place, chunk) for place, count in counts.items() for chunk in range(count)}


def enqueued_once(history: History) -> Iterator[str]:
    """Acknowledged jobs exist, and rolled back ones do not. Children and successors are enqueued once."""
    yield from _requests_stored(history)
    for (parent, uid), count in Counter((job.payload.get("parent"), job.uid) for job in history.inserts).items():
        if parent and count > 1 + history.replays[parent]:
            yield f"job {parent} has enqueued its child with uid {uid} {count} times"
    yield from _successors_inserted(history)


def _requests_stored(history: History) -> Iterator[str]:
    for event in history.events:
        if event.do != "enqueue" or event.error:
            continue
        for spec, job_id in zip(event.jobs, event.result, strict=True):
            is_stored = any(version.uid == spec["uid"] for version in history.jobs.get(job_id, []))
            may_be_ignored = spec["options"].get("on_conflict", "").startswith("ignore")
            if event.rolls_back and is_stored:
                yield f"job {job_id} with uid {spec['uid']} exists, although its transaction rolled back"
            if not (event.rolls_back or is_stored or may_be_ignored):
                yield f"job {job_id} with uid {spec['uid']} was acknowledged, but not stored"


def _successors_inserted(history: History) -> Iterator[str]:
    """Only a key that the handler names, or one that stays in its kind, may lead to a job that exists."""
    # The runs of a schedule have the same uid, and can finish in one transaction.
    continued = grouped(
        (job for job in history.transitions if job.has_succeeded and job.successor), lambda job: (job.xid, job.uid)
    )
    for jobs in continued.values():
        successor = jobs[0].successor
        assert successor
        may_exist = "key" in successor["options"] or any(job.key and job.kind == successor["kind"] for job in jobs)
        count = len(history.inserted_successors(jobs[0]))
        if count > len(jobs) or (count < len(jobs) and not may_exist):
            yield f"jobs {[job.id for job in jobs]} have {count} successors"


def unique_keys(history: History) -> Iterator[str]:
    """A job is replaced only by a request with on_conflict="update", and no other request doubles an unfinished job."""
    conflicts = {spec["uid"]: spec["options"].get("on_conflict") for spec in job_specs(history.plan["events"])}
    for done in history.transitions:
        # A successor for which the handler names the job's own key is always an update.
        if done.has_succeeded and done.key and done.successor and done.successor["options"].get("key") == done.key:
            conflicts[done.successor["uid"]] = "update"
    of_key = grouped(history.versions, lambda version: version.full_key)
    for job in history.versions:
        on_conflict = conflicts.get(job.uid)
        if job.previous and job.previous.uid != job.uid and on_conflict != "update":
            yield f"job {job.id} was overwritten by uid {job.uid}, which has on_conflict {on_conflict}"
        if not job.previous and job.key_no and on_conflict in ("ignore", "ignore_while_unfinished"):
            for old in of_key[job.full_key]:
                if old.key_no == job.key_no - 1 and old.is_unfinished and old.at < job.at < job.committed < old.until:
                    yield f"job {job.id} ({on_conflict}) was enqueued while job {old.id} was {old.status}"


def generations(history: History) -> Iterator[str]:
    """A job does not start for the first time while the previous job of its key is running."""
    of_key = grouped((each for each in history.versions if each.key), lambda each: each.full_key)
    for claim in history.claims.values():
        if any(each.status == "running" and each.at < claim.at for each in history.jobs[claim.id]):
            continue
        for old in of_key[claim.full_key]:
            was_visible = old.committed + LAG_SECONDS < claim.began and claim.at < old.until
            if old.key_no == claim.key_no - 1 and old.status == "running" and was_visible:
                yield f"job {claim.id} was claimed while job {old.id} of the same key was running"


def attempts(history: History) -> Iterator[str]:
    """A job loses an attempt, or runs again, only for a reason that its program or a fault of this seed explains."""
    explained = r"^(OSError|PermanentError|RetryLater): planned|^WaitFailed|^HandlerTimeout"
    if history.had("kill", "freeze", "poison", "crash"):
        explained += "|recovered|crash"
    if history.had("end_sessions", "restart", "crash"):
        explained += "|connection|AdminShutdown"
    for end in history.endings.values():
        assert end.previous
        is_charged = end.status == "dlq" or (end.status == "pending" and end.attempts >= end.previous.attempts)
        if is_charged and not re.search(explained, end.last_error):
            yield f"job {end.id} lost an attempt and became {end.status}: {end.last_error}"
    if not history.had(*FAULTS, "poison"):
        yield from _needless_repeats(history)
    for job in history.transitions:
        if job.former_status == "done" and job.status != "deleted":
            yield f"job {job.id} went from done to {job.status}"


def _needless_repeats(history: History) -> Iterator[str]:
    bulk_kinds = {name for name, kind in history.plan["kinds"].items() if kind["bulk"]}  # these can fail and return
    for run in history.runs:
        end = history.endings.get(run.claim.lease_no)
        is_repeated = end is not None and end.status == "pending" and "HandlerTimeout" not in end.last_error
        if end and is_repeated and run.has_returned and end.kind not in bulk_kinds:
            yield f"job {end.id} has to run again although its handler returned: {end.last_error}"


def expiry(history: History) -> Iterator[str]:
    """A job does not start for the first time after its deadline, and does not expire once it has started."""
    if history.had("crash"):  # it can lose the claim that started a job
        return
    with_own_expiry = {spec["uid"] for spec in job_specs(history.plan["events"]) if "expires" in spec["options"]}
    for job_id, [first, *_] in grouped(history.runs, lambda run: run.claim.id).items():
        if history.replays[job_id]:
            continue
        if any(version.has_expired for version in history.jobs[job_id]):
            yield f"job {job_id} expired after it had started"
        expires_after = history.declared(first.claim.kind, "expires_after")
        has_own_expiry = any(version.uid in with_own_expiry for version in history.jobs[job_id])
        if expires_after and not has_own_expiry and not first.claim.recoveries:
            late = first.start - first.claim.available_at - expires_after
            if late > 1:
                yield f"job {job_id} started {late:.1f} s after its deadline"


def reactions(history: History) -> Iterator[str]:
    """Each death and expiry has one on_death job, and so has each cancellation under react_to_cancel."""
    counts = Counter(job.payload["dead"]["id"] for job in history.inserts if job.kind == REACTION)
    for job in history.inserts:
        if job.tenant in history.purged_tenants or not history.declared(job.kind, "on_death"):
            continue
        due = [_may_react(history, version) for version in history.jobs[job.id] if version.is_failure]
        least = 0 if history.had("disable") else sum(map(all, due))
        most = sum(map(any, due))
        if not least <= counts[job.id] <= most:
            yield f"job {job.id} has {counts[job.id]} reactions instead of {least} to {most}"


def _may_react(history: History, failure: Version) -> set[bool | None]:
    """Whether a reaction is due. It has both answers if an operator changed the setting at that moment."""
    if failure.status == "dlq" or failure.has_expired:
        return {True}
    return history.values(failure.kind, "react_to_cancel", failure.began - LAG_SECONDS, failure.at)
