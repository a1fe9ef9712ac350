"""What an action tells its confirmation page: before the form is sent, and if the form has to come back."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import psycopg

from jobrunner.db.call import REMEDIES, first_line
from jobrunner.errors import UsageError

Fields = Mapping[str, str]


@dataclass(frozen=True, slots=True)
class Preview:
    """What a confirmation shows. `shown` travels in its form as JSON, and is all that the action may then change."""

    subject: str  # follows the action's label, as in "Discard 2 jobs"
    shown: Any = None
    effect: str = ""  # follows the effect that the action always has
    facts: Sequence[tuple[str, str]] = ()
    job_ids: Sequence[int] = ()  # their tenants are named
    waiters: Sequence[Any] = ()  # the jobs that a signal releases
    warnings: Sequence[str] = ()
    notes: Sequence[str] = ()
    inputs: Mapping[str, str] = field(default_factory=dict)  # the fields to fill in, with their initial text
    choices: Mapping[str, Mapping[str, str]] = field(default_factory=dict)  # field -> value -> label
    bursts: Mapping[str, tuple[str, str]] = field(default_factory=dict)  # field -> that of its rate, and its default
    missed_wait: str | None = None
    is_empty: bool = False


class Mistake(UsageError):
    """Nothing was changed, and the form comes back with the text of the fields in `typed`.

    `causes` has a text for each field that is wrong, and under "" one for the whole form.
    """

    def __init__(self, causes: Mapping[str, str], typed: Sequence[str]) -> None:
        super().__init__(" ".join(causes.values()))
        self.causes, self.typed = dict(causes), list(typed)


def cause_of(error: UsageError | psycopg.Error) -> str:
    """Say why a typed value was refused. Raises the error again if it has another cause."""
    if isinstance(error, UsageError):
        return sentence(str(error))
    if error.sqlstate != "MJ005" and not isinstance(error, psycopg.DataError):
        raise error
    remedy = error.diag.message_hint or REMEDIES.get(error.sqlstate or "")
    return " ".join(sentence(text) for text in (first_line(error), remedy) if text)


def sentence(text: str) -> str:
    """Write a message of the database or the command line as a sentence."""
    is_name = "_" in text.partition(" ")[0]
    return f"{text[0] if is_name else text[0].upper()}{text[1:].removesuffix('.')}."
