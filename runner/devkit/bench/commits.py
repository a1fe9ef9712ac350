"""The earlier commits of --against, as git has them."""

import subprocess
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parents[3]
PRODUCT: Final = ("runner/jobrunner", "sql", "migrations")


def resolve(name: str) -> str | None:
    """Return the hash of the commit with this name, or None if the repository has none."""
    command = ["git", "rev-parse", "--verify", "--quiet", "--end-of-options", f"{name}^{{commit}}"]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False).stdout.strip() or None


def export(name: str, parent: Path) -> Path:
    """Unpack the product as it was in a commit, unless that has been done. Returns its directory under `parent`."""
    commit = resolve(name)
    assert commit is not None  # the command line has checked it
    directory = parent / commit
    if not directory.exists():
        directory.mkdir(parents=True)
        archive = subprocess.check_output(["git", "archive", commit, *PRODUCT], cwd=ROOT)
        subprocess.run(["tar", "-x", "-C", directory], input=archive, check=True)
    return directory
