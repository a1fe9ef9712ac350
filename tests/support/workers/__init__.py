"""Runs the two sample workers and the runner. Each has the same handlers in this folder."""

import os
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
PG_NAMES = {"PGHOST": "host", "PGPORT": "port", "PGDATABASE": "dbname", "PGUSER": "user"}


def install_node_postgres(folder):
    if not shutil.which("npm"):
        missing("node", "there is no npm")
    options = ["--silent", "--no-audit", "--no-fund", "--prefer-offline"]
    subprocess.run(["npm", "install", *options, "--prefix", folder, "pg@8"], check=True)
    return folder / "node_modules"


def save_examples(folder):
    """Copy the sample workers, and save each block of the guide that begins with its file name."""
    shutil.copytree(GUIDE.with_name("workers"), folder, dirs_exist_ok=True)
    for block in blocks(GUIDE):
        if block.language in ("python", "javascript"):
            (folder / block.lines[0].split()[1]).write_text(block.text)


def use_test_handlers(folder):
    shutil.copy(HERE / "for_python.py", folder / "handlers.py")
    shutil.copy(HERE / "outside.py", folder)
    shutil.copy(HERE / "for_node.js", folder / "handlers.js")


def start_worker(name, dsn, folder, modules):
    environ = {"WORKER_FOLDER": str(folder)}
    if name == "runner":
        return Command(dsn, "--handlers", "workers.for_runner", "--concurrency", "4", **environ)
    if name == "python":
        return Command(dsn, str(folder / "worker.py"), program=sys.executable, **environ)
    where = conninfo_to_dict(dsn)
    environ |= {variable: str(where[key]) for variable, key in PG_NAMES.items()}
    environ["PGOPTIONS"] = str(where.get("options", ""))
    return Command(dsn, str(folder / "worker.js"), program="node", NODE_PATH=os.fspath(modules), **environ)
