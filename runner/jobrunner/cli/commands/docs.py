"""The `docs` command, which prints or searches the manual."""

from typing import Annotated

import typer

from jobrunner.cli import manual
from jobrunner.errors import JobrunnerError


def docs(
    words: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[PATH | WORD...]",
            help="A path to print, such as docs/operate/alerts.md#runnervanished, or words to search for.",
        ),
    ] = None,
) -> None:
    """Print or search the manual. Without an argument, list its pages."""
    words = " ".join(words or ()).split()
    if not words:
        print(manual.contents())
    elif addresses := [word for word in words if manual.is_address(word)]:
        print("\n\n".join(manual.read(address).rstrip() for address in addresses))
    elif found := manual.search(words):
        print("\n".join(f"{section.address}  {section.heading}" for section in found))
    else:
        raise JobrunnerError("no section of the manual has all of these words: try fewer, or other ones")
