"""A mounted dashboard names the extra that it needs."""

import subprocess
import sys

import pytest


@pytest.mark.slow
@pytest.mark.parametrize(
    ("package", "program"),
    [
        ("jinja2", "from jobrunner.web import dashboard"),
        ("starlette", "from jobrunner.web.flask import dashboard"),
        ("anyio", "from jobrunner.django import dashboard; dashboard()"),
    ],
)
def test_error_names_the_extra(package, program):
    command = [sys.executable, "-c", f"import sys; sys.modules[{package!r}] = None; {program}"]
    error = subprocess.run(command, capture_output=True, text=True).stderr.splitlines()[-1]
    assert error.startswith(f"ModuleNotFoundError: the dashboard needs the package {package}")
    assert error.partition(". Did you mean")[0].endswith("mdm-jobs[web]")  # Python may add a similar module's name
