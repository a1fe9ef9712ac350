"""Runs the two sample workers and the runner. Each has the same handlers in this folder."""

import shutil
import subprocess
import sys
from pathlib import Path

from psycopg.conninfo import conninfo_to_dict

from docpages import blocks
from runnerkit import Command
from servers.cluster import ROOT, missing

HERE = Path(__file__).parent
GUIDE = ROOT / "docs" / "write-jobs" / "custom-workers.md"
PACKAGES = ("pg", "drizzle-orm", "kysely", "typescript", "@types/node", "@types/pg")
PG_NAMES = {"PGHOST": "host", "PGPORT": "port", "PGDATABASE": "dbname", "PGUSER": "user"}


def install_packages(folder):
    """Install the latest node-postgres, ORMs and compiler."""
    if not shutil.which("npm"):
        missing("node", "there is no npm")
    options = ["--silent", "--no-audit", "--no-fund", "--prefer-offline", "--omit=peer"]
    subprocess.run(["npm", "install", *options, "--prefix", folder, *PACKAGES], check=True)
    return folder / "node_modules"


def make_package(folder, modules):
    """Make the folder a package of ES modules, which do not look in NODE_PATH."""
    (folder / "package.json").write_text('{"type": "module"}')
    if not (folder / "node_modules").exists():
        (folder / "node_modules").symlink_to(modules)


def check_types(folder):
    """Return what the compiler finds in the folder, with the strict settings of `tsc --init`."""
    options = ["--strict", "--noUncheckedIndexedAccess", "--exactOptionalPropertyTypes", "--verbatimModuleSyntax"]
    options += ["--module", "nodenext", "--target", "esnext", "--types", "node", "--skipLibCheck"]
    options += ["--noEmit", "--allowImportingTsExtensions", "--erasableSyntaxOnly"]
    command = [folder / "node_modules/.bin/tsc", *options, *folder.glob("*.ts")]
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True)
    return done.stdout + done.stderr or done.returncode or ""


def save_examples(folder):
    """Copy the sample workers, and save each block of the guide that begins with its file name."""
    shutil.copytree(GUIDE.with_name("workers"), folder, dirs_exist_ok=True)
    for block in blocks(GUIDE):
        if block.language in ("python", "typescript") and block.lines[0].endswith((".py", ".ts")):
            (folder / block.lines[0].split()[1]).write_text(block.text)


def use_test_handlers(folder):
    shutil.copy(HERE / "for_python.py", folder / "handlers.py")
    shutil.copy(HERE / "outside.py", folder)
    shutil.copy(HERE / "for_node.ts", folder / "handlers.ts")


def pg_variables(dsn):
    where = conninfo_to_dict(dsn)
    return {name: str(where[key]) for name, key in PG_NAMES.items()} | {"PGOPTIONS": str(where.get("options", ""))}


def start_worker(name, dsn, folder, modules):
    environ = {"WORKER_FOLDER": str(folder)}
    if name == "runner":
        return Command(dsn, "--handlers", "workers.for_runner", "--concurrency", "4", **environ)
    if name == "python":
        return Command(dsn, str(folder / "worker.py"), program=sys.executable, **environ)
    environ |= pg_variables(dsn)
    make_package(folder, modules)
    return Command(dsn, str(folder / "worker.ts"), program="node", **environ)
