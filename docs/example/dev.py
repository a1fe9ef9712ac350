"""Start the whole service for development. The PG* variables must name a superuser of a PostgreSQL server."""

import argparse
import json
import os
import secrets
import signal
import subprocess
import sys
import time
from pathlib import Path

import psycopg
from psycopg import sql

HERE = Path(__file__).parent
PASSWORDS = HERE / ".dev-passwords.json"
LOGINS = ("catalog_owner", "catalog_web", "catalog_worker", "catalog_dashboard")
QUEUE_ROLES = "^mdm_(owner|platform|entity_owner|indexer|producer|worker|admin|monitor)$"
# psycopg refuses the default event loop of Windows.
UVICORN = "uvicorn --loop asyncio:SelectorEventLoop --host 127.0.0.1 --no-access-log"


def create_database(name: str) -> dict[str, dict[str, str]]:
    """Create the logins and a database, unless they exist. Return the PG* variables of each login."""
    if not PASSWORDS.exists():
        PASSWORDS.touch(mode=0o600)
        PASSWORDS.write_text(json.dumps({login: secrets.token_hex() for login in LOGINS}))
    passwords: dict[str, str] = json.loads(PASSWORDS.read_text())
    with psycopg.connect(dbname="postgres", autocommit=True) as server:
        for login, password in passwords.items():
            if not server.execute("select from pg_roles where rolname = %s", [login]).rowcount:
                server.execute(sql.SQL("create role {} login password {}").format(sql.Identifier(login), password))
        if not server.execute("select from pg_database where datname = %s", [name]).rowcount:
            # The owner creates and grants the queue's roles. Another database of the server may have created them.
            server.execute("alter role catalog_owner createrole")
            for (role,) in server.execute("select rolname from pg_roles where rolname ~ %s", [QUEUE_ROLES]):
                server.execute(sql.SQL("grant {} to catalog_owner with admin option").format(sql.Identifier(role)))
            server.execute(sql.SQL("create database {} owner catalog_owner").format(sql.Identifier(name)))
    return {login: {"PGDATABASE": name, "PGUSER": login, "PGPASSWORD": passwords[login]} for login in LOGINS}


def start(command: str, variables: dict[str, str]) -> subprocess.Popen[bytes]:
    """Run a Python module with these variables, and without your own database login."""
    inherited = {name: value for name, value in os.environ.items() if name not in ("JOBRUNNER_DSN", "PGPASSWORD")}
    arguments = [sys.executable, "-m", *command.split()]
    return subprocess.Popen(arguments, cwd=HERE, env=inherited | variables, process_group=0)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--port", type=int, default=8000)
    parser.add_argument("--provider-port", type=int, default=8001)
    options = parser.parse_args()

    logins = create_database("catalog")
    for command in ("alembic upgrade head", "catalog.staff ada"):
        if start(command, logins["catalog_owner"]).wait() != 0:
            sys.exit(f"{command} failed")

    web = logins["catalog_web"] | {
        "PUBLIC_URL": f"http://127.0.0.1:{options.port}",
        "DASHBOARD_DSN": f"user=catalog_dashboard password={logins['catalog_dashboard']['PGPASSWORD']}",
    }
    worker = logins["catalog_worker"] | {"PROVIDER_URL": f"http://127.0.0.1:{options.provider_port}"}
    print(f"Dashboard: {web['PUBLIC_URL']}/admin/jobs/", flush=True)
    runner = "jobrunner --handlers catalog.jobs --concurrency 4"
    if sys.platform != "win32":  # Windows has neither worker processes nor SIGHUP
        runner += " --processes 2"
        for stop in (signal.SIGTERM, signal.SIGHUP):
            signal.signal(stop, signal.default_int_handler)  # like Ctrl-C
    processes = [
        start(runner, worker),
        start(f"{UVICORN} catalog.web:app --port {options.port}", web),
        start(f"{UVICORN} provider:app --port {options.provider_port}", {}),
    ]
    try:
        while all(process.poll() is None for process in processes):
            time.sleep(0.2)
        sys.exit("a process has ended: see its output above")
    except KeyboardInterrupt:
        if sys.platform == "win32":  # each process has got the Ctrl-C too, and `terminate` would kill it
            for process in processes:
                process.wait()
    finally:
        for process in processes:
            process.terminate()
            process.wait()


if __name__ == "__main__":
    main()
