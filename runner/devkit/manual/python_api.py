"""Render the Python reference from docstrings. Griffe reads the source, so optional packages are not imported."""

from collections.abc import Iterator
from pathlib import Path
from typing import Final

import griffe

# The names that `jobrunner` exports, by task, with what most people need first.
GROUPS: Final = {
    "Define and enqueue jobs": "Jobs Kind Options HandlerSettings Settings SharedLimit LimitSettings needs",
    "Write a handler": "Context AsyncContext Job Chunk",
    "Retry, postpone or give up": "RetryLater Snooze RateLimited PermanentError DeadJob",
    "Wait for jobs and signals": "Signal WaitFailed WaitOutcome",
    "Look up jobs": "JobStatus JobWait JobCounts",
    "Look up schedules": "ScheduleStatus ScheduleError",
    "Handle jobs in bulk": "BulkContext BulkKind",
    "Errors and warnings": "Cancelled LeaseLost PayloadError PayloadWarning UncommittedJobWarning",
}
MODULES: Final = {
    "jobrunner.schedules": "Schedules",
    "jobrunner.testing": "call run_due run_schedule enqueued eager clear FakeContext",
    "jobrunner.django": "jobs handlers dashboard Backend",
    "jobrunner.web": "dashboard",
    "jobrunner.web.flask": "dashboard",
    "jobrunner.celery": "attach detach",
    "jobrunner.kinds.bulk_import": "import_file preview_file ReadOptions StagedImport ImportPreview ImportFileError",
}
# Decorators and properties return these, so their constructors are not for users.
NOT_CONSTRUCTED: Final = ("Kind", "BulkKind", "Schedules")
MAX_SIGNATURE_WIDTH: Final = 100
Member = griffe.Object | griffe.Alias


def render() -> str:
    """Return Markdown for every name in the `__all__` of the public modules."""
    package = griffe.load("jobrunner", search_paths=[Path(__file__).resolve().parents[2]])
    parts = [
        "# Python API",
        "Import these names from `jobrunner`, unless their section names another module. "
        "`ConnectError`, `SchemaError` and `UsageError` are in `jobrunner.errors`. "
        "For an introduction, see [enqueueing](../write-jobs/enqueueing.md).",
    ]
    check_listed(package, " ".join(GROUPS.values()))
    for heading, names in GROUPS.items():
        parts.extend(_section(heading, package, names))
    for path, names in MODULES.items():
        module = package.modules_collection[path]
        check_listed(module, names)
        parts.extend(_section(path, module, names))
    return "\n\n".join(parts) + "\n"


def check_listed(module: Member, names: str) -> None:
    """Raise ValueError unless `names` are exactly the exports of the module."""
    if differing := sorted(set(map(str, module.exports or ())) ^ set(names.split())):
        raise ValueError(f"list {', '.join(differing)} in both {module.path}.__all__ and devkit/manual/python_api.py")


def _section(heading: str, module: Member, names: str) -> Iterator[str]:
    yield f"## {heading}"
    for name in names.split():
        yield from _member(module[name], f"### {name}")


def _member(member: Member, heading: str) -> Iterator[str]:
    yield heading
    if member.is_function:
        yield _signature(member.name, member)
    elif member.name not in NOT_CONSTRUCTED and "__init__" in member.members and member["__init__"].lineno:
        yield _signature(member.name, member["__init__"])
    if member.docstring is None:
        raise ValueError(f"{member.path} is public: give it a docstring")
    yield from _docstring(member.docstring)
    if member.is_class:
        for name, child in member.members.items():
            if not name.startswith("_") and child.docstring and "classmethod" not in child.labels:
                yield from _member(child, f"#### {member.name}.{name}")


def _signature(name: str, member: Member) -> str:
    function = member.final_target if isinstance(member, griffe.Alias) else member
    assert isinstance(function, griffe.Function)
    stars = {griffe.ParameterKind.var_positional: "*", griffe.ParameterKind.var_keyword: "**"}
    words: list[str] = []
    for parameter in function.parameters:
        if parameter.name == "self":
            continue
        if parameter.kind is griffe.ParameterKind.keyword_only and not any(word.startswith("*") for word in words):
            words.append("*")
        if parameter.kind in stars:
            words.append(stars[parameter.kind] + parameter.name)
        else:
            default = "" if parameter.default is None else f" = {parameter.default}"
            words.append(f"{parameter.name}: {parameter.annotation}{default}")
    result = "" if str(function.returns) in ("None", "Any") else f" -> {function.returns}"
    text = f"{name}({', '.join(words)}){result}"
    if len(text) > MAX_SIGNATURE_WIDTH:
        text = "\n".join([f"{name}(", *(f"    {word}," for word in words), f"){result}"])
    return _code(text)


def _docstring(docstring: griffe.Docstring) -> Iterator[str]:
    for section in docstring.parse("google", warnings=False, returns_multiple_items=False, returns_named_value=False):
        match section:
            case griffe.DocstringSectionText():
                yield section.value
            case griffe.DocstringSectionParameters() | griffe.DocstringSectionAttributes():
                yield "\n".join(_bullet(item.name, item.description) for item in section.value)
            case griffe.DocstringSectionRaises():
                yield "Raises:\n\n" + "\n".join(_bullet(item.annotation, item.description) for item in section.value)
            case griffe.DocstringSectionReturns():
                yield f"Returns: {section.value[0].description}"
            case griffe.DocstringSectionAdmonition(title="Example"):
                yield _code(section.value.description)
            case _:
                raise ValueError(f"{docstring.parent}: use only Args, Attributes, Returns, Raises and Example sections")


def _bullet(name: object, description: str) -> str:
    return f"- `{name}`: {' '.join(description.split())}"


def _code(text: str) -> str:
    # These are fragments. The docs tests would run a block marked `python` as a program.
    return f"```py\n{text}\n```"
