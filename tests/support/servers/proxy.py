"""A proxy in front of the real server that behaves like those of hosted databases."""

import socket
import socketserver
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import count

from factories.jobs import Connection

REFUSAL = b"SFATAL\0C0A000\0MThis proxy says no\0\0"


@contextmanager
def proxy(conn: Connection, behaviour: str) -> Iterator[int]:
    """Relay a loopback port to the server, and report a process id of its own unless it stands for a full server."""

    arrivals = count()

    class Relay(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            data = self.request.recv(65536)
            arrival = next(arrivals)
            refusals = {
                "refuses everything": True,
                "refuses options": b"options\0" in data,
                "refuses once": arrival == 0,
                "refuses the second": arrival == 1,
                "is nearly full": arrival != 1,
            }
            if refusals.get(behaviour):
                self.request.sendall(b"E" + (len(REFUSAL) + 4).to_bytes(4) + REFUSAL)
                return
            with socket.socket(socket.AF_UNIX) as server, suppress(OSError):
                server.connect(f"{conn.info.host}/.s.PGSQL.{conn.info.port}")
                answers = threading.Thread(target=self.answer, args=[server], daemon=True)
                answers.start()
                while data:
                    server.sendall(data)
                    data = self.request.recv(65536)
                answers.join()

        def answer(self, server: socket.socket) -> None:
            with server.makefile("rb") as stream, suppress(OSError):
                while head := stream.read(5):
                    body = stream.read(int.from_bytes(head[1:]) - 4)
                    if head.startswith(b"K") and behaviour != "is nearly full":
                        body = (1).to_bytes(4) + body[4:]
                    if not (head.startswith(b"A") and behaviour == "drops notifications"):
                        self.request.sendall(head + body)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Relay) as listener:
        threading.Thread(target=listener.serve_forever, args=[0.01]).start()
        try:
            yield listener.server_address[1]
        finally:
            listener.shutdown()
