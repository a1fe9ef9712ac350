"""freezegun reads every attribute of every module, which runs our lazy imports while `datetime` is its fake."""

import subprocess
import sys

import pytest

PROGRAM = """
import inspect, sys
from jobrunner import Jobs

read = set()
while names := {name for name in sys.modules if name.startswith("jobrunner")} - read:
    read |= names
    for name in names:
        inspect.getmembers(sys.modules[name])
print("pydantic" in sys.modules)
"""


@pytest.mark.slow
def test_reading_our_modules_does_not_import_pydantic():
    """It would keep the fake class, and refuse every later model with a datetime."""
    done = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True)
    assert done.stdout == "False\n", done.stderr
