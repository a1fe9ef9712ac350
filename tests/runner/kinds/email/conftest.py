"""A mail server for the handler."""

from collections.abc import Callable, Iterator
from typing import Any

import pytest

from devkit.demo.postbox import Postbox, postbox
from jobrunner.kinds.email import sessions


@pytest.fixture
def use(monkeypatch: pytest.MonkeyPatch) -> Callable[..., None]:
    """Point the handler to a server."""
    monkeypatch.setattr(sessions, "_POOLS", {})  # an earlier test's server may have had the same port

    def set_variables(port: int, **more: Any) -> None:
        given = {"HOST": "127.0.0.1", "PORT": port, "FROM": "MDM <mdm@example.org>", "TLS": "none", **more}
        for name, value in given.items():
            monkeypatch.setenv(f"JOBRUNNER_SMTP_{name}", str(value))

    return set_variables


@pytest.fixture
def box(use: Callable[..., None]) -> Iterator[Postbox]:
    with postbox() as (box, port):
        use(port)
        yield box
