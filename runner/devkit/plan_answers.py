"""Answers the file of `jobrunner migrate --plan` as a reader would who accepts all of its suggestions."""

import re
from typing import Final

CONFIRMATION: Final = re.compile(r"(?m)^do .*review the renames and decisions.*\n")
DECISION: Final = re.compile(r"(?m)^ *do .*decision \d+ is open.*\n((?: *--.*\n)*)")
COMMENT: Final = re.compile(r"(?m)^ *-- ?")
HEADING: Final = re.compile(r"(?m)^-- .*\n")  # of one among several answers
BLANK: Final = re.compile(r"<\w+>")


def accept_suggestions(file: str) -> str:
    """Confirm the file, and settle each open decision with its first answer that has no blank to fill in."""
    return DECISION.sub(lambda decision: _first_answer(decision[1]), CONFIRMATION.sub("", file))


def _first_answer(comments: str) -> str:
    answers = HEADING.split(COMMENT.sub("", comments))
    return next((answer for answer in answers if answer and not BLANK.search(answer)), "")
