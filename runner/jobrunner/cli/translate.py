"""The words that other job systems have for our commands."""

from typing import Final

# What others call it -> what it is here.
OURS: Final = {
    "retry": "dlq replay",
    "dlq retry": "dlq replay",
    "requeue": "dlq replay",
    "delete": "dlq discard",
    "list": "jobs list",
    "show": "jobs show",
    "job": "jobs show",
    "ui": "web",
    "workers": "top",
    **dict.fromkeys(("run", "start", "work", "worker"), "--handlers MODULE"),  # the runner needs no subcommand
}


def translated(arguments: list[str]) -> str | None:
    """Answer a word that other job systems have for a command of ours."""
    word = next((word for word in (" ".join(arguments[:2]), *arguments[:1]) if word in OURS), None)
    return word and f"there is no command {word!r}: use `jobrunner {OURS[word]}`"
