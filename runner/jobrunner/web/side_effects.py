"""Names the reactions, parents and batches that an action concerns, in its confirmation and in its result."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from jobrunner.admin.formatting import CASCADING
from jobrunner.admin.queries import dashboard, effects
from jobrunner.admin.queries.effects import Effect
from jobrunner.web import links, search
from jobrunner.web.forms import Mistake, sentence
from jobrunner.web.logins import Login
from jobrunner.web.render import link

LINKED_REACTIONS: Final = 3  # of each kind


def find(login: Login, verb: str, job_ids: Sequence[int]) -> list[Effect]:
    """Return what an action would do beyond these jobs."""
    if verb not in (*CASCADING, "recover", "signal") or not job_ids or "explain_action" not in login.who.may:
        return []
    return login.act(effects.explain_action(verb, job_ids), keep=False)  # which may take longer than `ask`


def find_again(login: Login, verb: str, job_ids: Sequence[int], announced: Mapping[str, int]) -> list[Effect]:
    """Return the effects just before the action. Raises Mistake if its confirmation has missed a grave one."""
    found = find(login, verb, job_ids)
    if effects.has_new_effect(found, announced):
        raise Mistake({"": effects.MORE_EFFECTS}, ["reason"])
    return found


def warnings(found: Sequence[Effect]) -> list[str]:
    """Write effects as sentences, with links to their jobs."""
    return [sentence(line) for line in effects.lines(found, links.job)]


def results(login: Login, found: Sequence[Effect], spared: Sequence[Effect] = ()) -> list[str]:
    """Write the effects that an action has had. `spared` has those of the jobs that it has skipped."""
    happened = effects.happened(found, spared)
    reactions = [each for each in happened if each.reason == "reaction"]
    others = [each for each in happened if each.reason != "reaction"]
    return [
        *(f"Enqueued by on_death: {', '.join(_reaction_links(login, each))}." for each in reactions),
        *(sentence(line) for line in effects.lines(others, links.job)),
    ]


def _reaction_links(login: Login, effect: Effect) -> Iterator[str]:
    """A search begins with the newest jobs, so it finds the last reactions at once."""
    filters = [
        {"job_kind": effect.on_death, "payload": {"dead.id": str(i)}} for i in effect.job_ids[-LINKED_REACTIONS:]
    ]
    searches = (dashboard.search_jobs(each, limit=1, budget_seconds=search.FIRST_SECONDS) for each in filters)
    job_ids = [job.job_id for each in searches for job in login.ask(each) if job.job_id]
    yield from (links.mark(f"/jobs/{job_id}", f"{effect.on_death} #{job_id}") for job_id in job_ids)
    if rest := len(effect.job_ids) - len(job_ids):
        yield links.mark(link("/jobs", job_kind=effect.on_death), f"{rest:,} {'more' if job_ids else effect.on_death}")
