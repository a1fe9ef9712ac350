"""Loading the system's certificates takes longer than most of these tests, so they share TLS contexts."""

import os
import socket
from functools import cache

import pytest

from jobrunner.kinds.outbox import http
from servers.cluster import missing

load_tls = http._tls


@cache
def tls_for(ca_file, system_ca_file):
    return load_tls(ca_file)


@pytest.fixture
def second_loopback() -> None:
    """macOS has only 127.0.0.1, unless an alias was added."""
    try:
        socket.create_server(("127.0.0.2", 0)).close()
    except OSError:
        missing("second_loopback", "127.0.0.2 is not an address of this machine")


@pytest.fixture(autouse=True)
def shared_tls(monkeypatch):
    monkeypatch.setattr(http, "_tls", lambda ca_file: tls_for(ca_file, os.environ.get("SSL_CERT_FILE")))
