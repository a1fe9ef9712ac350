"""Records which application declares which kinds, and finds the other applications in the database."""

from collections import defaultdict
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import Final, Protocol

from jobrunner.db.session import Session
from jobrunner.deploy.queries import applications_by_kind, describe_application, may_describe_application
from jobrunner.model.job import traits_of

RENAMED: Final = " (renamed)"  # ends a former name, which stays recorded in case it comes back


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
        everyone = _kinds_by_application(declarers)
        recorded = {name: kinds for name, kinds in everyone.items() if not name.endswith(RENAMED)}
        # A former name that merely starts is an old runner. If it is deployed again, it is an application of its own.
        was_renamed = application.name + RENAMED in everyone
        is_old_runner = was_renamed and may_be_old
        is_new = not was_renamed and application.name not in recorded
        versions = _other_versions(application, recorded) if is_new or is_old_runner else set()
        strangers = recorded.keys() - versions - {application.name}
        for name in strangers:
            others.kinds.update(recorded[name])
            if recorded[name].isdisjoint(application.kinds):
                others.separate_kinds.update(recorded[name])
        kinds = application.kinds.intersection(handlers) if may_be_old and not versions else application.kinds
        latest = {kind: next((name for name in declarers.get(kind, ()) if name in recorded), "") for kind in kinds}
        others.taken_over.update({kind: name for kind, name in latest.items() if name in strangers})
        if is_old_runner or not session.run(may_describe_application()):
            continue
        for name in versions:
            session.run(describe_application(name=name + RENAMED, kinds=recorded[name], replaces=[name]))
        replaced = [] if may_be_old else [application.name, application.name + RENAMED]
        session.run(describe_application(name=application.name, kinds=kinds, replaces=replaced))
    return others


def _kinds_by_application(declarers: Mapping[str, list[str]]) -> dict[str, set[str]]:
    found = defaultdict(set)
    for kind, names in declarers.items():
        for name in names:
            found[name].add(kind)
    return dict(found)


def _other_versions(application: Application, recorded: Mapping[str, set[str]]) -> set[str]:
    """Return its other name, if it has one. Where several applications look alike, a resemblance proves nothing."""
    alike = {name for name, kinds in recorded.items() if application.resembles(name, kinds)}
    return alike if len(alike) == 1 else set()
