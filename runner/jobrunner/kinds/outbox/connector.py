"""aiohttp's connection pool, hardened for endpoints that anybody can register."""

from __future__ import annotations

import socket
import ssl
from contextvars import ContextVar
from typing import Any, Final
from weakref import WeakSet

from aiohttp import AddrInfoType, TCPConnector
from aiohttp.connector import Connection

from jobrunner.kinds.outbox.guard import Guard

MAX_RESPONSE_BYTES: Final = 128 << 10
# aiohttp has no limit on idle connections, and a process often has only 1,024 file descriptors.
MAX_KEPT_CONNECTIONS: Final = 256

# Whether the current task's last request went over a connection that had been used before.
reused_connection: Final = ContextVar("reused_connection", default=False)


class Connector(TCPConnector):
    """Connects to the addresses that `guard` allows. There is no guard for connections to the operator's proxy."""

    def __init__(self, guard: Guard | None, tls: ssl.SSLContext) -> None:
        super().__init__(resolver=guard, socket_factory=self._open_socket, ssl=tls, limit=0, use_dns_cache=False)
        self._guard = guard
        self._reusable = WeakSet[Any]()

    async def connect(self, *args: Any, **kwargs: Any) -> Connection:
        """Return a connection that received nothing while it was idle: that would be read as the next response."""
        reused_connection.set(False)
        while True:
            connection = await super().connect(*args, **kwargs)
            protocol = connection.protocol
            if protocol is None or protocol not in self._reusable:
                self._admit(protocol)
                return connection
            if not protocol.should_close:
                reused_connection.set(True)
                return connection
            connection.close()

    def _admit(self, protocol: Any) -> None:
        """Let a new connection stay open after its response, if there is room."""
        self._reusable -= [one for one in self._reusable if not one.is_connected()]
        if len(self._reusable) < MAX_KEPT_CONNECTIONS:
            self._reusable.add(protocol)
        else:
            protocol.force_close()

    def _open_socket(self, info: AddrInfoType) -> socket.socket:
        """Check the address here too, because aiohttp skips the resolver for a URL with an IP address."""
        family, kind, protocol, _, address = info
        if self._guard is not None:
            self._guard.check(address[0], [address[0]])
        return _BoundedSocket(family, kind, protocol)


class _BoundedSocket(socket.socket):
    """Stops reading a response that never ends. aiohttp would parse a flood of 1xx responses until the timeout."""

    _received_bytes = 0  # since the last write

    def send(self, *args: Any) -> int:
        self._received_bytes = 0
        return super().send(*args)

    def sendmsg(self, *args: Any) -> int:
        self._received_bytes = 0
        return super().sendmsg(*args)

    def recv(self, *args: Any) -> bytes:
        data = super().recv(*args)
        self._count(len(data))
        return data

    def recv_into(self, *args: Any, **kwargs: Any) -> int:
        size = super().recv_into(*args, **kwargs)
        self._count(size)
        return size

    def _count(self, size: int) -> None:
        if self._received_bytes > MAX_RESPONSE_BYTES:
            raise OSError("the response is too long")
        self._received_bytes += size
