"""A proxy that adds a network's round trip to the server's Unix socket.

Arguments: its path, the server's, the round trip's median in seconds, and optionally the sigma of its
log-normal variation.

It passes requests on at once and holds replies for the whole round trip, which needs one timer instead of two.
"""

import select
import socket
import sys
from contextlib import suppress
from heapq import heappop, heappush
from itertools import count
from random import Random
from time import monotonic
from typing import Final

READ_BYTES: Final = 256 * 1024


class Proxy:
    """One thread for all connections. It never blocks on a slow reader."""

    def __init__(self, path: str, server_path: str, delay_seconds: float, sigma: float = 0) -> None:
        self._server_path = server_path
        self._delay_seconds = delay_seconds
        self._sigma = sigma
        self._random = Random(1)
        self._listener = socket.socket(socket.AF_UNIX)
        self._listener.bind(path)
        self._listener.listen(128)
        self._sources: dict[socket.socket, tuple[socket.socket, bool]] = {}  # the other end; whether to hold data
        # A heap: when due, in which order received, for whom, and what; b"" is EOF.
        self._held: list[tuple[float, int, socket.socket, bytes]] = []
        self._numbers = count()
        self._last_due: dict[socket.socket, float] = {}  # a connection's data must stay in order
        self._unsent: dict[socket.socket, bytes] = {}
        self._closing: set[socket.socket] = set()  # to close once their unsent data is out

    def serve(self) -> None:
        """Forward data until the process is ended."""
        while True:
            timeout = max(0.0, self._held[0][0] - monotonic()) if self._held else None
            # select, because poll and epoll round their timeout up to a whole millisecond
            readable, writable, _ = select.select([self._listener, *self._sources], [*self._unsent], [], timeout)
            for target in writable:
                self._send(target, b"")
            for source in readable:
                if source is self._listener:
                    self._accept()
                elif source in self._sources:
                    self._receive(source)
            while self._held and self._held[0][0] <= monotonic():
                _, _, target, data = heappop(self._held)
                self._deliver(target, data)

    def _accept(self) -> None:
        client, _ = self._listener.accept()
        server = socket.socket(socket.AF_UNIX)
        server.connect(self._server_path)
        self._sources[client] = (server, False)
        self._sources[server] = (client, True)

    def _receive(self, source: socket.socket) -> None:
        target, hold = self._sources[source]
        data = b""
        with suppress(ConnectionError):
            data = source.recv(READ_BYTES)
        if not data:
            self._close(source)
        if hold:
            due = monotonic() + self._delay_seconds * self._random.lognormvariate(0, self._sigma)
            self._last_due[target] = max(due, self._last_due.get(target, 0.0))
            heappush(self._held, (self._last_due[target], next(self._numbers), target, data))
        else:
            self._deliver(target, data)

    def _deliver(self, target: socket.socket, data: bytes) -> None:
        if target not in self._sources:
            return
        if not data:
            self._closing.add(target)
        self._send(target, data)

    def _send(self, target: socket.socket, data: bytes) -> None:
        data = self._unsent.pop(target, b"") + data
        try:
            sent = target.send(data, socket.MSG_DONTWAIT)
        except BlockingIOError:
            sent = 0
        except ConnectionError:
            sent = len(data)  # nobody is left to read it
        if sent < len(data):
            self._unsent[target] = data[sent:]
        elif target in self._closing:
            self._close(target)

    def _close(self, end: socket.socket) -> None:
        del self._sources[end]
        self._unsent.pop(end, None)
        self._last_due.pop(end, None)
        self._closing.discard(end)
        end.close()


if __name__ == "__main__":
    Proxy(sys.argv[1], sys.argv[2], *map(float, sys.argv[3:])).serve()
