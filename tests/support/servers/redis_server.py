"""A Redis server of the test's own, on 127.0.0.1, which stores nothing."""

import shutil
import socket
import subprocess
from contextlib import contextmanager

from devkit.demo.ports import free_port
from runnerkit import eventually
from servers.cluster import missing


@contextmanager
def redis_server():
    """Yields its URL."""
    path = shutil.which("redis-server")
    if path is None:
        missing("redis", "it is not installed: apt-get install redis-server")
    port = free_port()
    options = ("--bind", "127.0.0.1", "--port", str(port), "--save", "")
    with subprocess.Popen([path, *options], stdout=subprocess.DEVNULL) as process:
        try:
            eventually(lambda: socket.create_connection(("127.0.0.1", port)).close() is None)
            yield f"redis://127.0.0.1:{port}/0"
        finally:
            process.terminate()
