"""aiohttp's connection pool, hardened for endpoints that anybody can register."""

import random
import re
import socket
import ssl
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final, cast
from weakref import WeakSet

from aiohttp import AddrInfoType, TCPConnector
from aiohttp.client_proto import ResponseHandler
from aiohttp.connector import Connection

from jobrunner.kinds.outbox.guard import Guard

MAX_RESPONSE_BYTES: Final = 128 << 10
# aiohttp has no limit on idle connections, and a process often has only 1,024 file descriptors.
MAX_IDLE_CONNECTIONS: Final = 256
MAX_RECORDED_BYTES: Final = 16_384
# The final status line, after any 1xx responses.
STATUS_LINE: Final = re.compile(rb"\s*+(?>(?:HTTP/1\.\d 1.*?\n\r?\n)*)HTTP/1\.\d ([2-5]\d\d)\s", re.DOTALL)


@dataclass(slots=True)
class Exchange:
    """What happened on the connection of one request."""

    protocol: ResponseHandler | None = None
    is_reused: bool = False
    received: bytearray = field(default_factory=bytearray)

    @property
    def status(self) -> int | None:
        """The status that has arrived. aiohttp discards it if later bytes of the same read do not parse."""
        line = STATUS_LINE.match(self.received)
        return int(line[1]) if line else None

    def prevent_reuse(self) -> None:
        """Keep later requests off this connection."""
        if self.protocol is not None:
            self.protocol.force_close()


# A task sets this before each request, and the connector fills it in.
current_exchange: Final = ContextVar[Exchange]("current_exchange")


class _RecordingProtocol(ResponseHandler):
    """Copies the start of each response to its Exchange."""

    received: bytearray | None = None

    def data_received(self, data: bytes) -> None:
        if self.received is not None:
            self.received += data[: MAX_RECORDED_BYTES - len(self.received)]
        super().data_received(data)


class IdleConnections:
    """Limits the idle connections of all connectors that share it."""

    def __init__(self) -> None:
        self._idle: set[ResponseHandler] = set()

    def take(self, protocol: ResponseHandler) -> None:
        """Count a connection as busy."""
        self._idle.discard(protocol)

    def keep(self, protocol: ResponseHandler) -> None:
        """Count a released connection as idle. If there are too many, close one at random.

        When endpoints get their posts in turn, the one that has been idle longest is exactly the one needed next.
        """
        if protocol.should_close:
            return
        self._idle.add(protocol)
        if len(self._idle) > MAX_IDLE_CONNECTIONS:
            self._idle = {one for one in self._idle if one.is_connected()}
        if len(self._idle) > MAX_IDLE_CONNECTIONS:
            surplus = random.choice(list(self._idle))
            self._idle.remove(surplus)
            surplus.abort()  # close() would hold the descriptor until the endpoint confirms the end of TLS


class Connector(TCPConnector):
    """Connects to the addresses that `guard` allows. There is no guard for connections to the operator's proxy."""

    def __init__(self, guard: Guard | None, tls: ssl.SSLContext, idle: IdleConnections) -> None:
        super().__init__(resolver=guard, socket_factory=self._open_socket, ssl=tls, limit=0, use_dns_cache=False)
        self._factory: Any = partial(_RecordingProtocol, loop=self._loop)
        self._guard = guard
        self._used = WeakSet[ResponseHandler]()
        self._idle = idle

    async def connect(self, *args: Any, **kwargs: Any) -> Connection:
        """Return a connection that records its response in the current Exchange."""
        connection = await self._connect_clean(*args, **kwargs)
        protocol = connection.protocol
        exchange = current_exchange.get()
        exchange.protocol = protocol
        exchange.is_reused = protocol in self._used
        if isinstance(protocol, _RecordingProtocol):
            protocol.received = exchange.received
        if protocol is not None:
            self._used.add(protocol)
            self._idle.take(protocol)
            connection.add_callback(partial(self._idle.keep, protocol))
        return connection

    async def _connect_clean(self, *args: Any, **kwargs: Any) -> Connection:
        """Return a connection that received nothing while it was idle: that would be read as the next response."""
        while True:
            connection = await super().connect(*args, **kwargs)
            protocol = connection.protocol
            if protocol is None or protocol not in self._used or not protocol.should_close:
                return connection
            connection.close()

    def _open_socket(self, info: AddrInfoType) -> socket.socket:
        """Check the address here too, because aiohttp skips the resolver for a URL with an IP address."""
        family, kind, protocol, _, address = info
        if self._guard is not None:
            self._guard.check_connection(address[0])
        return _BoundedSocket(family, kind, protocol)


class _BoundedSocket(socket.socket):
    """Stops reading a response that never ends. aiohttp would parse a flood of 1xx responses until the timeout."""

    _received_bytes = 0  # since the last write

    def send(self, *args: Any) -> int:
        self._received_bytes = 0
        return super().send(*args)

    def sendmsg(self, *args: Any) -> int:
        self._received_bytes = 0
        return int(cast(Any, super()).sendmsg(*args))  # asyncio calls it only on systems that have it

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
