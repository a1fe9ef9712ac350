"""Records which application declares which kinds, and finds the other applications in the database."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import Protocol

from jobrunner.db.queries.registration import applications_by_kind, describe_application
from jobrunner.db.session import Session
from jobrunner.job import traits_of


class Application(Protocol):
    """An application whose kinds an integration names, so that they can clash with another's unnoticed."""

    @property
    def name(self) -> str:
        """The name under which it is recorded."""

    @property
    def kinds(self) -> frozenset[str]:
        """All its kinds, of which a runner may serve only some."""

    def resembles(self, name: str, kinds: Collection[str]) -> bool:
        """Return whether a recorded application could be another version of this one."""


@dataclass(frozen=True, slots=True)
class OtherApplications:
    """What other applications declare.

    Attributes:
        kinds: All their kinds.
        separate_kinds: The kinds of those that have no kind in common with ours.
        taken_over: Those of our kinds that another application had registered last, each with its name. So a name that
            is no longer in use is reported only once.
    """

    kinds: set[str] = field(default_factory=set)
    separate_kinds: set[str] = field(default_factory=set)
    taken_over: dict[str, str] = field(default_factory=dict)


def record_applications(session: Session, handlers: Mapping[str, object], *, may_be_old: bool) -> OtherApplications:
    """Record the applications of these declared handlers. Code that `may_be_old` removes no record."""
    others = OtherApplications()
    for application in {traits_of(handler).application for handler in handlers.values()} - {None}:
        declarers = session.run(applications_by_kind())
        recorded = _kinds_by_application(declarers)
        own_names = _own_names(application, recorded)
        for name in recorded.keys() - own_names:
            others.kinds.update(recorded[name])
            if recorded[name].isdisjoint(application.kinds):
                others.separate_kinds.update(recorded[name])
        kinds = application.kinds.intersection(handlers) if may_be_old else application.kinds
        latest = {kind: names[0] for kind, names in declarers.items() if kind in kinds}
        others.taken_over.update({kind: name for kind, name in latest.items() if name not in own_names})
        session.run(describe_application(name=application.name, kinds=kinds, replaces=() if may_be_old else own_names))
    return others


def _kinds_by_application(declarers: Mapping[str, list[str]]) -> dict[str, set[str]]:
    found = defaultdict(set)
    for kind, names in declarers.items():
        for name in names:
            found[name].add(kind)
    return dict(found)


def _own_names(application: Application, recorded: Mapping[str, set[str]]) -> set[str]:
    """Return its present and former names.

    The same code with entirely different kinds has either just moved to a new namespace, or is deployed twice.
    """
    is_new = application.name not in recorded
    return {application.name} | {
        name
        for name, kinds in recorded.items()
        if application.resembles(name, kinds) and (is_new or not kinds.isdisjoint(application.kinds))
    }
