"""Render the reference of the command line from its help texts."""

from __future__ import annotations

from collections.abc import Iterator
from enum import Enum
from inspect import unwrap
from typing import Any, get_args, get_type_hints

import typer

from devkit.manual.markup import cell
from jobrunner.cli import main as cli


def render() -> str:
    """Render the command line from the help texts of its commands."""
    root = typer.main.get_command(cli.app)
    parts = [
        "# Command line\n",
        "`jobrunner COMMAND --help` prints the same information. See also the [exit codes](exit-codes.md).\n",
        *_command("jobrunner", root),
    ]
    for name, command in sorted(_commands("jobrunner", root)):
        parts += _command(name, command)
    return "\n".join(parts)


def _commands(name: str, group: Any) -> Iterator[tuple[str, Any]]:
    """The subcommands of a command, and theirs."""
    for word, command in getattr(group, "commands", {}).items():
        if not command.hidden:
            yield f"{name} {word}", command
            yield from _commands(f"{name} {word}", command)


def _command(name: str, command: Any) -> list[str]:
    context = command.make_context(name, [], resilient_parsing=True)
    usage = " ".join(command.collect_usage_pieces(context))
    parts = [f"## {name}\n", "```text", f"{name} {usage}", "```\n", f"{(command.help or '').strip()}\n"]
    # From Python 3.14, the wrapper that Typer puts around a command lacks its annotations.
    hints = get_type_hints(unwrap(command.callback)) if command.callback else {}
    rows = [_parameter(parameter, hints.get(parameter.name)) for parameter in command.get_params(context)]
    rows = [row for row in rows if row]
    if rows:
        parts += ["| option | default | meaning |", "| --- | --- | --- |", *rows, ""]
    return parts


def _parameter(parameter: Any, hint: Any) -> str:
    if getattr(parameter, "hidden", False):
        return ""
    names = ", ".join(f"`{name}`" for name in (*parameter.opts, *parameter.secondary_opts))
    if parameter.param_type_name == "argument":
        names = f"`{(parameter.metavar or parameter.name).upper()}`"
    for kind in (hint, *get_args(hint)):
        if isinstance(kind, type) and issubclass(kind, Enum):
            names += " " + ", ".join(f"`{member.value}`" for member in kind)
    default = getattr(parameter.default, "value", parameter.default)
    shown = "" if default in (None, False, ()) or callable(default) else f"`{default}`"
    meaning = getattr(parameter, "help", None) or ""
    variable = f" Environment: `{parameter.envvar}`." if parameter.envvar else ""
    return f"| {names} | {shown} | {cell(meaning)}{variable} |"
