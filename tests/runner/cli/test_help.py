"""How --help shows a command's arguments."""

import re

import pytest

from incli import run
from jobrunner.cli.subcommands import SUBCOMMANDS, load_subcommand


@pytest.mark.parametrize("name", SUBCOMMANDS)
def test_help_shows_no_python_types(dsn, name):
    for words in ([], *([each] for each in getattr(load_subcommand(name), "commands", ()))):
        code, out, _ = run(dsn, name, *words, "--help")
        assert code == 0
        assert not re.findall(r"<(?:str|int|float|list|path|uuid)\b.*", out, re.IGNORECASE)


@pytest.mark.parametrize(
    ("command", "arguments"),
    [("enqueue", "KIND"), ("cancel", "ID..."), ("webhooks dead", "[ENDPOINT]"), ("dlq replay", "[ID...]")],
)
def test_usage_marks_optional_and_repeated_arguments(dsn, command, arguments):
    assert run(dsn, *command.split(), "--help")[1].splitlines()[0].endswith(f"{command} [OPTIONS] {arguments}")
