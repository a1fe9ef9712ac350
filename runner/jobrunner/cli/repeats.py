"""Finds the options that were given several times, although the parser keeps only their last value."""

from collections import Counter
from typing import Any, Final

import typer

from jobrunner.cli.help import PlainHelpCommand

ARGUMENTS: Final = "jobrunner.arguments"


class RecordingCommand(PlainHelpCommand):
    """A command that keeps its arguments for `repeated_options`."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        ctx.meta[ARGUMENTS] = tuple(args)
        return super().parse_args(ctx, args)


def repeated_options(context: typer.Context) -> list[str]:
    """Return the names of the options that have lost a value, such as --key."""
    _, _, given = context.command.make_parser(context).parse_args(list(context.meta[ARGUMENTS]))
    counts = Counter(one.opts[0] for one in given if not one.multiple and not getattr(one, "is_flag", False))
    return [name for name, count in counts.items() if count > 1]
