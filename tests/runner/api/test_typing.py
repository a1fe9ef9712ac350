"""Type checkers know the parameters of a handler's `enqueue`."""

import json
import re
import subprocess
import sys
from pathlib import Path

import pytest

from servers.cluster import ROOT

pytestmark = pytest.mark.slow

FILE = ROOT / "tests" / "support" / "typedjobs.py"
TOOLS = Path(sys.executable).parent


def marked(*words: str) -> set[int]:
    """The lines that end with one of these comments."""
    return {number for number, line in enumerate(FILE.read_text().splitlines(), 1) if line.endswith(words)}


def output(*command: str | Path) -> str:
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True).stdout


def test_mypy_refuses_what_is_wrong_and_nothing_else(tmp_path: Path) -> None:
    text = output(TOOLS / "mypy", "--strict", "--cache-dir", tmp_path, FILE)
    found = {int(number) for number in re.findall(r"typedjobs\.py:(\d+): error", text)}
    assert marked("# wrong", "# unknown") <= found <= marked("# wrong", "# unknown", "# missing"), text


def test_pyright_refuses_what_is_wrong_and_nothing_else(tmp_path: Path) -> None:
    settings = {"include": [str(FILE)], "typeCheckingMode": "standard", "extraPaths": [str(ROOT / "runner")]}
    (tmp_path / "pyrightconfig.json").write_text(json.dumps(settings))
    text = output(TOOLS / "basedpyright", "--project", tmp_path, "--pythonpath", sys.executable, "--outputjson")
    found = [each for each in json.loads(text)["generalDiagnostics"] if each["severity"] == "error"]
    assert {each["range"]["start"]["line"] + 1 for each in found} == marked("# wrong", "# unknown", "# missing"), text


def test_ty_refuses_what_is_wrong_and_nothing_else() -> None:
    text = output(TOOLS / "ty", "check", "--python", sys.prefix, "--output-format", "concise", FILE)
    found = {int(number) for number in re.findall(r"typedjobs\.py:(\d+):\d+: (?:error|warning)", text)}
    assert marked("# wrong") <= found <= marked("# wrong", "# unknown", "# missing"), text
