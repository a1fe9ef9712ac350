"""Loading the system's certificates takes longer than most of these tests, so they share TLS contexts."""

import os
from functools import cache

import pytest

from jobrunner.kinds.outbox import http

load_tls = http._tls


@cache
def tls_for(ca_file, system_ca_file):
    return load_tls(ca_file)


@pytest.fixture(autouse=True)
def shared_tls(monkeypatch):
    monkeypatch.setattr(http, "_tls", lambda ca_file: tls_for(ca_file, os.environ.get("SSL_CERT_FILE")))
