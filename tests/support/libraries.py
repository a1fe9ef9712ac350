"""Libraries that only a few tests of the release tier need. They are installed beside the checkout's environment."""

import sys

from releases.versions import UV, execute


def install_into(folder, *requirements):
    """Install libraries, without their dependencies, into a folder that a test puts on a Python path."""
    execute(UV, "pip", "install", "--python", sys.executable, "--target", folder, "--no-deps", *requirements)


def add_to_path(monkeypatch, folder, *requirements):
    """Make libraries importable in this process, until the test ends."""
    install_into(folder, *requirements)
    monkeypatch.syspath_prepend(folder)
