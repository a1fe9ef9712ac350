"""A mail provider at a distance: it requires STARTTLS and a login, delays its replies, and discards the mail."""

import socket
import ssl
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from threading import Thread
from time import monotonic, sleep
from typing import Final

ROUND_TRIP_SECONDS: Final = 0.03
ACCEPT_SECONDS: Final = 0.1  # to store a message
END_OF_MESSAGE: Final = b"\r\n.\r\n"
REPLIES: Final = {
    b"EHLO": b"250-localhost\r\n250-PIPELINING\r\n250 AUTH PLAIN",
    b"AUTH": b"235 welcome",
    b"DATA": b"354 go on",
    b"QUIT": b"221 bye",
}


@dataclass(slots=True)
class MailServer:
    """Its port, and the times at which it has accepted each login and each mail."""

    port: int
    context: ssl.SSLContext
    logins: list[float] = field(default_factory=list)
    mails: list[float] = field(default_factory=list)

    def serve(self, client: socket.socket) -> None:
        """Answer one connection until the client ends it."""
        with client, suppress(OSError):
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            sleep(ROUND_TRIP_SECONDS)  # TCP's handshake
            _reply(client, b"220 localhost")
            client.recv(1024)
            _reply(client, b"250-localhost\r\n250 STARTTLS")
            client.recv(1024)
            _reply(client, b"220 go on")
            sleep(ROUND_TRIP_SECONDS)  # the handshake of TLS 1.3
            with self.context.wrap_socket(client, server_side=True) as secure:
                self._converse(secure)

    def _converse(self, client: socket.socket) -> None:
        """Commands that arrive together share a round trip, so a client gains from pipelining."""
        while commands := _read_until(client, b"\r\n").splitlines():
            verbs = [command[:4].upper() for command in commands]
            _reply(client, *(REPLIES.get(verb, b"250 ok") for verb in verbs))
            if b"AUTH" in verbs:
                self.logins.append(monotonic())
            if b"DATA" in verbs and _read_until(client, END_OF_MESSAGE):
                sleep(ACCEPT_SECONDS)
                _reply(client, b"250 taken")
                self.mails.append(monotonic())


def _read_until(client: socket.socket, end: bytes) -> bytes:
    """Return nothing if the client hangs up first."""
    data = b""
    while not data.endswith(end):
        more = client.recv(65536)
        if not more:
            return b""
        data += more
    return data


def _reply(client: socket.socket, *lines: bytes) -> None:
    sleep(ROUND_TRIP_SECONDS)
    client.sendall(b"\r\n".join([*lines, b""]))


@contextmanager
def mail_server(certificate: Path, key: Path) -> Iterator[MailServer]:
    """Answer on 127.0.0.1 until the end."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        server = MailServer(listener.getsockname()[1], context)

        def accept() -> None:
            with suppress(OSError):
                while True:
                    Thread(target=server.serve, args=[listener.accept()[0]], daemon=True).start()

        Thread(target=accept, daemon=True).start()
        try:
            yield server
        finally:
            listener.shutdown(socket.SHUT_RDWR)
