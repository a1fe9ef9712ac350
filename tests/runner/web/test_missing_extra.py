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
    message = f"the dashboard needs the package {package}: install mdm-jobs again as mdm-jobs[web]"
    assert error.startswith(f"ModuleNotFoundError: {message}")  # Python may add a module with a similar name
