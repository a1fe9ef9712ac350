"""The confirmation that every action passes: its form carries what was shown, and an ID with which it acts once.

The requests of a double click may reach different processes, so the database decides. The first request to store a
value under the form's ID acts, and then stores its answer for the others.
"""

import json
import re
import secrets
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from datetime import timedelta
from hashlib import sha256
from time import monotonic, sleep, time
from typing import Any, Final

import psycopg

from jobrunner.admin.queries import dashboard
from jobrunner.web import actions, search, tenancy
from jobrunner.web.forms import Fields, Mistake
from jobrunner.web.logins import Login
from jobrunner.web.render import local_path
from jobrunner.web.views import Missing, Page

FORM_ID: Final = re.compile(r"([0-9]{1,12})-[\w-]{22}")  # when it was shown, and a random part
VALID_SECONDS: Final = 12 * 3600
KEEP: Final = timedelta(seconds=2 * VALID_SECONDS)  # longer, because the clocks of replicas may differ
WAIT_SECONDS: Final = 30.0  # for the answer to the first request; proxies commonly give up after 60
POLL_SECONDS: Final = 0.1
OUT_OF_DATE: Final = "Nothing was changed, because the form was out of date. Check it, and confirm again."
UNKNOWN: Final = (
    "This form was sent twice, and the first request has not answered. It may still be at work, or may have failed."
    " Reload this page to ask again, or look at the result before you repeat the action."
)
EDITED: Final = "This form had been sent before, so your later edits were ignored."
TARGET_KEYS: Final = (
    "job_id",
    "limit_name",
    "cool_down",
    "cooling_key",
    "schedule",
    "runner",
    "all",
    "endpoint",
    "event",
    "signal",
)


@dataclass(frozen=True, slots=True)
class Answer:
    """The result of an action, or why it was refused. With `causes`, its form comes back, as after a Mistake."""

    status: int
    text: str = ""
    causes: Mapping[str, str] = field(default_factory=dict)
    typed: list[str] = field(default_factory=list)
    digest: str = ""  # of the fields that were sent


def page(login: Login, fields: Fields, answer: Answer | None = None) -> Page:
    """The preview of an action, and the form that confirms it. `answer` is why an earlier form has come back."""
    verb = fields["verb"]
    if verb not in actions.ACTIONS:
        raise Missing(f"There is no action called {verb}.")
    action = actions.ACTIONS[verb]
    target = {key: fields[key] for key in TARGET_KEYS if fields.get(key)} | search.filter_of(fields)
    preview = action.preview(login, verb, fields)
    concerned = tenancy.concerned(login, target, preview.job_ids)
    return "act.html", {
        "verb": verb,
        "action": action,
        "preview": preview,
        "fields": target,
        "tenants": concerned,
        "tenant_names": tenancy.names(concerned),
        "form_id": f"{time():.0f}-{secrets.token_urlsafe(16)}",
        "shown": json.dumps(preview.shown, separators=(",", ":")),
        "typed": {name: fields.get(name, "") for name in answer.typed} if answer else {},
        "causes": answer.causes if answer else {},
        "not_allowed": actions.not_allowed(login, verb),
        "back": local_path(fields.get("back")),
    }


def submit(login: Login, verb: str, fields: Fields, refusal: Callable[[Exception], Answer]) -> Answer:
    """Perform the action of a form, or repeat the answer that it has got. `refusal` words an error, or raises it."""
    form_id = FORM_ID.fullmatch(fields.get("form_id", ""))
    if form_id is None or time() - int(form_id[1]) > VALID_SECONDS:
        return Answer(409, causes={"": OUT_OF_DATE}, typed=[name for name in ("reason", "value") if name in fields])
    name = f"jobrunner.form.{_digest([form_id[0], verb, login.who.role, login.user])}"
    digest = _digest(sorted(fields.items()))
    if not login.act(dashboard.put_final_value(name, b"", KEEP)):
        first = _wait_for_answer(login, f"{name}.answer")
        return replace(first, text=f"{EDITED} {first.text}") if first.digest not in ("", digest) else first
    try:
        answer = Answer(303, _perform(login, verb, fields))
    except Mistake as mistake:
        answer = Answer(400, causes=mistake.causes, typed=mistake.typed)
    except Exception as error:
        answer = refusal(error)
    with suppress(psycopg.Error):  # the action is over, and this request can still say how
        stored = json.dumps(asdict(replace(answer, digest=digest))).encode()
        login.act(dashboard.put_final_value(f"{name}.answer", stored, KEEP))
    return answer


def _perform(login: Login, verb: str, fields: Fields) -> str:
    names = tenancy.names(tenancy.concerned(login, fields))  # first, because a discarded job is gone
    said = actions.ACTIONS[verb].perform(login, verb, fields, json.loads(fields["shown"]))
    return f"{names}: {said}" if names else said


def _wait_for_answer(login: Login, name: str) -> Answer:
    deadline = monotonic() + WAIT_SECONDS
    while (stored := login.ask(dashboard.get_value(name))) is None:
        if monotonic() >= deadline:
            return Answer(409, UNKNOWN)
        sleep(POLL_SECONDS)
    return Answer(**json.loads(stored))


def _digest(parts: Any) -> str:
    return sha256(json.dumps(parts).encode()).hexdigest()
